//! Parses scripts of commands, with their standard input.

/// A command of a script.
pub struct Step {
    /// The command as written.
    pub line: String,
    /// Its standard input.
    pub input: String,
}

/// Returns the commands of a script. `#` begins a comment, `|` a line of input.
pub fn steps(script: &str) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    for line in script.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        match line.strip_prefix('|') {
            Some(input) => {
                let step = steps.last_mut().expect("input follows a command");
                step.input.push_str(input.strip_prefix(' ').unwrap_or(input));
                step.input.push('\n');
            }
            None => steps.push(Step { line: line.to_string(), input: String::new() }),
        }
    }
    steps
}

/// Splits a line into words; double quotes keep spaces.
pub fn words(line: &str) -> Vec<String> {
    let mut words = vec![String::new()];
    let mut quoted = false;
    let mut any = false;
    for letter in line.chars() {
        match letter {
            '"' => {
                quoted = !quoted;
                any = true;
            }
            ' ' if !quoted => {
                if any {
                    words.push(String::new());
                }
                any = false;
            }
            _ => {
                words.last_mut().expect("there is always one").push(letter);
                any = true;
            }
        }
    }
    words
}
