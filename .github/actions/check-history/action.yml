name: Check a history
description: Fails unless kv-check accepts a history. Builds kv-check with the runner's Rust, unless it is installed.
inputs:
  history: {description: "The file or folder of the history", required: true}
  options: {description: "Further options of kv-check, such as --report report.html", default: ""}
runs:
  using: composite
  steps:
    - shell: bash
      env:
        HISTORY: ${{ inputs.history }}
        OPTIONS: ${{ inputs.options }}
      run: |
        type kv-check >/dev/null 2>&1 || cargo install --locked --path "$GITHUB_ACTION_PATH/../../../kv-check"
        read -ra options <<<"$OPTIONS"
        kv-check "${options[@]}" -- "$HISTORY"
