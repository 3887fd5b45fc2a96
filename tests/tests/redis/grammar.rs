//! Random commands, by the forms in `commands.txt` and `newer_commands.txt`.

const REDIS_7: &str = include_str!("commands.txt");
const NEWER: &str = include_str!("newer_commands.txt");

/// A source of commands whose keys have a prefix.
pub(crate) struct Grammar {
    forms: Vec<Vec<&'static str>>,
    pub(crate) prefix: String,
    state: u64,
}

impl Grammar {
    /// The commands of Redis 7.0.
    pub(crate) fn new(seed: u64) -> Self {
        Self::of(&[REDIS_7], seed)
    }

    /// The commands that need a current Redis.
    pub(crate) fn newer(seed: u64) -> Self {
        Self::of(&[NEWER], seed)
    }

    pub(crate) fn all(seed: u64) -> Self {
        Self::of(&[REDIS_7, NEWER], seed)
    }

    fn of(files: &[&'static str], seed: u64) -> Self {
        let lines =
            files.iter().flat_map(|file| file.lines()).filter(|line| !line.starts_with('#'));
        Self {
            forms: lines.map(|line| line.split(' ').collect()).collect(),
            prefix: format!("{seed}:"),
            state: seed,
        }
    }

    pub(crate) fn below(&mut self, end: usize) -> usize {
        self.state = self
            .state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (self.state >> 33) as usize % end
    }

    pub(crate) fn command(&mut self) -> Vec<String> {
        let (index, mut words) = (self.below(self.forms.len()), Vec::new());
        self.expand(&self.forms[index].clone(), &mut words);
        words
    }

    fn expand(&mut self, mut form: &[&str], words: &mut Vec<String>) {
        while let Some((first, rest)) = form.split_first() {
            form = rest;
            let count = match *first {
                "(" => 1,
                "[" => self.below(2),
                "{" => 1 + self.below(3),
                word => {
                    words.push(self.word(word));
                    continue;
                }
            };
            let (mut choices, mut depth, mut length) = (Vec::new(), 1, 0);
            while depth > 0 {
                depth += i32::from(matches!(form[length], "(" | "[" | "{"))
                    - i32::from(matches!(form[length], ")" | "]" | "}"));
                if depth == 0 || (depth == 1 && form[length] == "|") {
                    choices.push(&form[..length]);
                    (form, length) = (&form[length + 1..], 0);
                } else {
                    length += 1;
                }
            }
            for _ in 0..count {
                let choice = choices[self.below(choices.len())];
                self.expand(choice, words);
            }
        }
    }

    fn one_of(&mut self, words: &str) -> String {
        let words: Vec<&str> = words.split(' ').collect();
        words[self.below(words.len())].to_owned()
    }

    pub(crate) fn word(&mut self, word: &str) -> String {
        match word {
            "S" | "L" | "H" | "E" | "Z" | "X" | "K" => {
                let is_any = word == "K" || self.below(25) == 0;
                let family = if is_any { self.one_of("s l h e z x") } else { word.to_lowercase() };
                let number = self.below(3);
                format!("{}{family}{number}", self.prefix)
            }
            "A" | "Y" | "Q" | "C" | "G" => format!("{}{word}", self.prefix),
            "v" => self.one_of("0 1 2 -7 10 1.5 a b  héllo a\r\nb 007"),
            "m" => self.one_of("a b c d aa ab 1 2 "),
            "i" => (self.below(15) as i64 - 6).to_string(),
            "n" => self.below(6).to_string(),
            "o" => self.below(40).to_string(),
            "f" => self.one_of("0 1 2 3 -1 1.5 -2.25 100 1 2 inf -inf"),
            "b" => self.one_of("-inf +inf -inf +inf 0 1 (1 2 (2 1.5 100 x"),
            "l" => self.one_of("- + - + [a (a [b (c [ab [ a"),
            "t" => (100_000 * (1 + self.below(9))).to_string(),
            "T" => (4_000_000_000 + 1_000 * self.below(4)).to_string(),
            "U" => (4_000_000_000_000 + 500_000 * self.below(8)).to_string(),
            "d" => format!("{}-{}", [20, self.below(22)][self.below(2)], self.below(6)),
            "D" => self.one_of("- + - + - + 5 20 20-2 (20-1 (3-0 x"),
            "w" => (0..self.below(5)).map(|_| self.one_of("a b ab 12 (a(b)) : . A-")).collect(),
            "p" => (0..=self.below(3))
                .map(|_| {
                    self.one_of("a . %d+ (%a*) [^a]- b? () ^ $ %b() %f[%w] [a-b%d]+ (.)%1 %p %W*")
                })
                .collect(),
            "g" => self.one_of("g1 g1 g1 g2"),
            "c" => self.one_of("ann bob"),
            "y" => self.one_of("u1 u4 i5 u8 i8 i16 u63 i64"),
            _ => match word.strip_prefix('P').filter(|rest| rest.contains(['*', '?'])) {
                Some(pattern) => format!("{}{pattern}", self.prefix),
                None => word.replace('~', " "),
            },
        }
    }
}
