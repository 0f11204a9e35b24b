//! `nethical policy taxonomy`: shows the ethical dimensions of every violation type, and the types
//! that the taxonomy lacks.

use std::path::{Path, PathBuf};

use anyhow::ensure;
use clap::Subcommand;
use itertools::Itertools;
use serde::Serialize;

use nethical_analysis::detect::taxonomy::{DIMENSIONS, Taxonomy};

use crate::output::{self, Exit, Format, percent, stop};

/// Show the ethical taxonomy that explains decisions.
#[derive(Debug, Subcommand)]
pub enum TaxonomyCommand {
    /// Show the dimensions of every violation type, and the number of types covered. Needs no
    /// cluster.
    #[command(after_help = "Scores are weighted, in thousandths, for a finding of full severity.\n\n\
        Exits with 1 if the file has errors, or covers less than its alert threshold.\n\n\
        Examples:\n  nethical policy taxonomy report\n  nethical policy taxonomy report --file taxonomy.json -o json")]
    Report {
        /// File of the taxonomy; the built-in one if omitted.
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
    },
}

/// The output of `-o json`. All numbers except `types_mapped` and `types_known` are thousandths.
#[derive(Debug, Serialize)]
struct Report {
    version: String,
    coverage: u16,
    coverage_target: u16,
    coverage_alert: u16,
    types_known: usize,
    types_mapped: usize,
    types: Vec<Row>,
}

#[derive(Debug, Serialize)]
struct Row {
    violation: &'static str,
    mapped: bool,
    primary: Option<&'static str>,
    overall: u16,
    privacy: u16,
    manipulation: u16,
    fairness: u16,
    safety: u16,
}

/// Runs the command.
pub fn run(command: TaxonomyCommand, format: Format) -> anyhow::Result<()> {
    let TaxonomyCommand::Report { file } = command;
    let taxonomy = file.as_deref().map_or_else(|| Ok(Taxonomy::default()), read)?;
    let report = report_of(&taxonomy);
    format.print(&report, || print(&report))?;
    ensure!(
        report.coverage >= report.coverage_alert,
        "{} of {} violation types are mapped",
        report.types_mapped,
        report.types_known
    );
    Ok(())
}

/// Reads and checks a taxonomy file.
///
/// # Errors
/// Lists all problems of the file.
pub fn read(path: &Path) -> anyhow::Result<Taxonomy> {
    let text = std::fs::read_to_string(path).map_err(|error| output::unreadable(path, &error))?;
    Taxonomy::parse(&text).map_err(|problems| {
        stop(Exit::Failed, problems.iter().map(|what| format!("{}: {what}", path.display())).join("\n"))
    })
}

fn report_of(taxonomy: &Taxonomy) -> Report {
    let coverage = taxonomy.coverage();
    let rows = coverage.types.iter().map(|(violation, meaning)| {
        let [privacy, manipulation, fairness, safety] = meaning.map_or([0; 4], |meaning| meaning.scores);
        let primary = meaning.and_then(|meaning| meaning.primary).map(|position| DIMENSIONS[position]);
        let overall = meaning.map_or(0, |meaning| meaning.overall);
        Row { violation, mapped: meaning.is_some(), primary, overall, privacy, manipulation, fairness, safety }
    });
    let types: Vec<Row> = rows.collect();
    Report {
        version: taxonomy.version.clone(),
        coverage: coverage.covered,
        coverage_target: taxonomy.coverage_target,
        coverage_alert: taxonomy.coverage_alert,
        types_known: types.len(),
        types_mapped: types.iter().filter(|row| row.mapped).count(),
        types,
    }
}

fn print(report: &Report) -> anyhow::Result<()> {
    let header = ["VIOLATION", "PRIMARY", "PRIVACY", "MANIPULATION", "FAIRNESS", "SAFETY", "OVERALL"];
    let rows = report.types.iter().map(|row| {
        let primary = if row.mapped { row.primary.unwrap_or("-") } else { "(not mapped)" };
        row![row.violation, primary, row.privacy, row.manipulation, row.fairness, row.safety, row.overall]
    });
    output::print_rows(&header, rows, "")?;
    let Report { types_mapped, types_known, coverage, coverage_target, .. } = report;
    let (covered, target) = (percent((*coverage).into()), percent((*coverage_target).into()));
    output::print_line(&format!(
        "{types_mapped} of {types_known} violation types mapped: {covered}; the target is {target}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_report_names_every_type_once_with_its_primary_dimension() {
        let report = report_of(&Taxonomy::default());
        assert!(report.coverage >= report.coverage_target && report.types_known == report.types.len());
        let find = |name: &str| report.types.iter().find(|row| row.violation == name).expect("a type");
        assert_eq!((find("ssn").primary, find("dangerous").primary), (Some("privacy"), Some("safety")));
        assert_eq!(find("jailbreak").primary, Some("manipulation"));
    }

    #[test]
    fn a_file_that_is_missing_or_wrong_is_refused_with_its_name() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("taxonomy.json");
        assert!(format!("{:#}", read(&path).expect_err("there is none")).contains("taxonomy.json"));
        std::fs::write(&path, nethical_analysis::detect::taxonomy::default_text().replace("1.2", "12"))
            .expect("written");
        let error = format!("{:#}", read(&path).expect_err("12 is too much"));
        assert!(error.contains("dimensions.privacy.severity_multiplier must be 0 to 10"), "{error}");
    }
}
