//! Decides whether the output has colours.

use serde::{Deserialize, Serialize};

use super::ColourMode;

/// When to colour the output.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum ColourChoice {
    /// Use colours on a terminal, unless NO_COLOR is set or TERM is dumb.
    #[default]
    Auto,
    /// Always use colours.
    Always,
    /// Never use colours.
    Never,
}

pub(super) fn resolve(
    choice: ColourChoice,
    is_terminal: bool,
    env_var: impl Fn(&str) -> Option<String>,
) -> ColourMode {
    let no_color = env_var("NO_COLOR").is_some_and(|value| !value.is_empty());
    let is_dumb_terminal = env_var("TERM").is_some_and(|term| term == "dumb");
    match choice {
        ColourChoice::Always => ColourMode::On,
        ColourChoice::Auto if is_terminal && !no_color && !is_dumb_terminal => ColourMode::On,
        ColourChoice::Auto | ColourChoice::Never => ColourMode::Off,
    }
}

#[cfg(test)]
mod tests {
    use super::{ColourChoice, ColourMode, resolve};
    use crate::screen::Tone;

    #[test]
    fn colours_respect_flag_terminal_and_environment() {
        let empty_env = |_: &str| None;
        let no_color_env = |name: &str| (name == "NO_COLOR").then(|| "1".to_owned());
        let blank_no_color_env = |name: &str| (name == "NO_COLOR").then(String::new);
        let dumb_term_env = |name: &str| (name == "TERM").then(|| "dumb".to_owned());
        assert_eq!(resolve(ColourChoice::Auto, true, empty_env), ColourMode::On);
        assert_eq!(resolve(ColourChoice::Auto, true, blank_no_color_env), ColourMode::On);
        assert_eq!(resolve(ColourChoice::Auto, false, empty_env), ColourMode::Off);
        assert_eq!(resolve(ColourChoice::Auto, true, no_color_env), ColourMode::Off);
        assert_eq!(resolve(ColourChoice::Auto, true, dumb_term_env), ColourMode::Off);
        assert_eq!(resolve(ColourChoice::Always, false, no_color_env), ColourMode::On);
        assert_eq!(resolve(ColourChoice::Never, true, empty_env), ColourMode::Off);
        assert_eq!(ColourMode::Off.paint(Tone::Error, "x"), "x");
        assert_eq!(ColourMode::On.paint(Tone::Success, "x"), "\u{1b}[32mx\u{1b}[0m");
    }
}
