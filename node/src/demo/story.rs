//! Tells the demo's story: prints it for people as it goes, and keeps it as steps for `-o json`.
#![allow(clippy::disallowed_methods, reason = "pauses for the reader; there is no node in this process")]

use std::time::Duration;

use anyhow::Context;
use serde::Serialize;
use serde_json::{Map, Value};

use nethical_cli::output::{self, Format};
use nethical_protocol::action::Action;
use nethical_protocol::decision::Decision;

/// Bounds of the width of a line, in columns.
const WIDTH_MIN: usize = 60;
const WIDTH_MAX: usize = 100;
/// Indentation of what happens, and of the labels below it.
const TEXT_INDENT: usize = 3;
const LABEL_INDENT: usize = 5;
/// Columns of a label with the space behind it.
const LABEL_WIDTH: usize = 10;
/// Time before each scene in a terminal, so that the eye can follow.
const PAUSE: Duration = Duration::from_millis(600);

/// One scene, as reported.
#[derive(Debug, Serialize)]
pub struct Step {
    name: &'static str,
    /// The scene's title.
    detail: String,
    /// What the scene has shown.
    lines: Vec<String>,
    /// The promises that were broken in it.
    pub broken: Vec<String>,
}

/// The story so far.
#[derive(Debug)]
pub struct Story {
    format: Format,
    /// Width of the terminal, if the output is one.
    terminal: Option<usize>,
    steps: Vec<Step>,
}

impl Story {
    /// Begins a story with its introduction, which has no number.
    pub fn new(format: Format) -> Self {
        let detail = "The cluster starts".to_owned();
        let start = Step { name: "cluster", detail, lines: Vec::new(), broken: Vec::new() };
        Self { format, terminal: output::width(), steps: vec![start] }
    }

    /// Returns the scenes so far.
    pub fn steps(&self) -> &[Step] {
        &self.steps
    }

    /// Begins the next scene.
    pub async fn scene(&mut self, name: &'static str, title: &str) -> anyhow::Result<()> {
        if self.format == Format::Table {
            if self.terminal.is_some() {
                tokio::time::sleep(PAUSE).await;
            }
            output::print_line(&format!("\n{}. {title}", self.steps.len()))?;
        }
        self.steps.push(Step { name, detail: title.to_owned(), lines: Vec::new(), broken: Vec::new() });
        Ok(())
    }

    /// Tells what happens, as a paragraph.
    pub fn say(&mut self, text: &str) -> anyhow::Result<()> {
        if self.format == Format::Table {
            output::print_line("")?;
        }
        self.line(&" ".repeat(TEXT_INDENT), text)
    }

    /// Shows a fact under a label.
    pub fn show(&mut self, label: &str, text: &str) -> anyhow::Result<()> {
        self.line(&format!("{}{label:<LABEL_WIDTH$}", " ".repeat(LABEL_INDENT)), text)
    }

    /// Shows an action, and the decision with which `node` has answered.
    pub fn decided(&mut self, action: &Action, node: u64, decision: &Decision) -> anyhow::Result<()> {
        let args: Map<String, Value> = serde_json::from_str(&action.args_json)?;
        let args: String = args.iter().map(|(name, value)| format!(" {name}={value}")).collect();
        self.show("action", &format!("{}: {}{args}", action.agent, action.name))?;
        let verdict = decision.verdict.as_str().to_uppercase();
        self.show(&verdict, &format!("decision {}, from node {node}", decision.decision_id))?;
        decision.reasons.iter().try_for_each(|reason| self.show("because", &reason.detail))
    }

    /// Notes a broken promise, unless `holds`.
    pub fn check(&mut self, holds: bool, otherwise: &str) -> anyhow::Result<()> {
        if holds {
            return Ok(());
        }
        self.step()?.broken.push(otherwise.to_owned());
        self.show("BROKEN", otherwise)
    }

    fn step(&mut self) -> anyhow::Result<&mut Step> {
        self.steps.last_mut().context("a story has its introduction")
    }

    fn line(&mut self, head: &str, text: &str) -> anyhow::Result<()> {
        self.step()?.lines.push(format!("{head}{text}").trim_start().to_owned());
        let width = self.terminal.unwrap_or(WIDTH_MAX).clamp(WIDTH_MIN, WIDTH_MAX);
        if self.format == Format::Table { output::print_line(&hanging(head, text, width)) } else { Ok(()) }
    }
}

/// Breaks `text` between words so that it fits `width` behind `head`, and indents it that far.
fn hanging(head: &str, text: &str, width: usize) -> String {
    output::hanging(head, &" ".repeat(head.len()), text, width)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_text_goes_on_below_its_beginning() {
        assert_eq!(hanging("why  ", "the budget has ended", 20), "why  the budget has\n     ended");
    }

    #[test]
    fn only_a_failed_check_breaks_a_promise() {
        let mut story = Story::new(Format::Json);
        story.check(true, "kept").expect("noted");
        story.check(false, "not kept").expect("noted");
        assert_eq!(story.steps()[0].broken, ["not kept"]);
    }
}
