name: Check a history
description: Fails unless kv-check accepts a history. Builds kv-check with the runner's Rust, unless it is installed.
inputs:
  history: {description: "The file or folder of the history", required: true}
  min-ok: {description: "The least number of successful operations; fewer fail the step", default: "1"}
  options: {description: "Further options of kv-check, such as --report report.html", default: ""}
runs:
  using: composite
  steps:
    - shell: bash
      env:
        HISTORY: ${{ inputs.history }}
        MIN_OK: ${{ inputs.min-ok }}
        OPTIONS: ${{ inputs.options }}
      run: |
        type kv-check >/dev/null 2>&1 || cargo install --locked --path "$GITHUB_ACTION_PATH/../../../kv-check"
        read -ra options <<<"$OPTIONS"
        kv-check --min-ok "$MIN_OK" "${options[@]}" -- "$HISTORY"
