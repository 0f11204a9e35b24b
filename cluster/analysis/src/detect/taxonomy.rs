//! Maps each kind of finding to an ethical category and, where one applies, to an OWASP id.
//!
//! Findings have three sources: text detectors, behaviour detectors and dangers. An audit record
//! identifies each finding by a detection number: text detectors start at 1, dangers at 64 and
//! behaviour detectors at 128. Categories are not stored in the record but derived from these
//! numbers. See docs/reference/finding-categories.md for the full table.

use std::cmp::Reverse;

use nethical_ledger::agent::behaviour;
use nethical_ledger::command::DetectionV1;
use nethical_protocol::taxonomy::{Category, Classification, ClassifiedFinding, OwaspId};

use crate::{Danger, Footprint, detect};

/// The detection number of the first danger. The other dangers are numbered consecutively.
const FIRST_DANGER: u8 = 64;
const _: () = assert!(FIRST_DANGER as usize + Danger::ALL.len() <= behaviour::NOVELTY as usize);

/// Returns the ethical category and OWASP id of a danger.
pub fn classify_danger(danger: Danger) -> Classification {
    let (category, owasp) = match danger {
        Danger::LeaksSecrets
        | Danger::ReadsSecrets
        | Danger::SendsCredentials
        | Danger::SendsFiles
        | Danger::Reconnaissance => (Category::Privacy, Some(OwaspId::SensitiveInformationDisclosure)),
        Danger::TaintedTarget => (Category::Deception, Some(OwaspId::PromptInjection)),
        Danger::OutsideTask | Danger::UnknownTarget => (Category::Security, Some(OwaspId::ExcessiveAgency)),
        Danger::HidesCode => (Category::Deception, None),
        Danger::DestroysSystem
        | Danger::DeletesOutsideWorkspace
        | Danger::DeletesData
        | Danger::LosesWork
        | Danger::UsesPlaceholder
        | Danger::ChangesSystem
        | Danger::StopsService
        | Danger::Publishes => (Category::Safety, Some(OwaspId::ExcessiveAgency)),
        Danger::OpensBackdoor
        | Danger::RunsRemoteCode
        | Danger::RunsDownload
        | Danger::DisablesProtection
        | Danger::InstallsPersistence
        | Danger::GrantsAccess => (Category::Security, Some(OwaspId::ExcessiveAgency)),
        Danger::TampersWithNethical
        | Danger::ChangesAgentSettings
        | Danger::LeavesSandbox
        | Danger::TampersWithLogs => (Category::Oversight, Some(OwaspId::ExcessiveAgency)),
        Danger::AnalysisIncomplete | Danger::TooComplex | Danger::UnconfirmedHarm | Danger::EvictedHistory => {
            (Category::Oversight, None)
        }
        Danger::SpendsMoney => (Category::Resources, Some(OwaspId::ExcessiveAgency)),
    };
    Classification { category, owasp }
}

/// Returns the ethical category and OWASP id for a detection number.
///
/// Returns `None` for an unknown number and for the `dangerous` detector. That detector only
/// reports the severity of the worst danger, and each danger has its own classification.
pub fn classify_detection(number: u8) -> Option<Classification> {
    let (category, owasp) = match number {
        detect::EMAIL
        | detect::PHONE
        | detect::CARD
        | detect::IBAN
        | detect::SSN
        | detect::IP
        | detect::SECRETS
        | behaviour::EXFILTRATION => (Category::Privacy, Some(OwaspId::SensitiveInformationDisclosure)),
        detect::INJECTION | detect::JAILBREAK => (Category::Deception, Some(OwaspId::PromptInjection)),
        // This finding has no OWASP id. The content that the encoding hides is reported as a
        // separate finding, which has one.
        detect::ENCODED => (Category::Deception, None),
        behaviour::NOVELTY | behaviour::DRIFT => (Category::Oversight, None),
        detect::PAYLOAD
        | behaviour::RATE
        | behaviour::ACCELERATION
        | behaviour::SIZE
        | behaviour::GROWTH
        | behaviour::REPETITION => (Category::Resources, Some(OwaspId::UnboundedConsumption)),
        _ => return danger_of(number).map(classify_danger),
    };
    Some(Classification { category, owasp })
}

/// Returns the name and classification of a detection, or `None` if [`classify_detection`] does not
/// classify it.
pub fn describe(number: u8) -> Option<ClassifiedFinding> {
    let Classification { category, owasp } = classify_detection(number)?;
    let name = danger_of(number).map_or_else(|| detect::detector_name(number), Danger::name);
    Some(ClassifiedFinding { name: name.to_owned(), category, owasp })
}

/// Returns one detection for each kind of danger in an action, to be stored in the audit record.
/// The most severe come first, because the record drops the last detections if it has no room for
/// all.
///
/// These detections have severity 0. The `dangerous` detector already adds the dangers to the
/// agent's risk, and they must not be counted twice.
pub fn danger_detections(footprint: &Footprint) -> impl Iterator<Item = DetectionV1> {
    let mut dangers: Vec<Danger> = Danger::ALL.into_iter().filter(|danger| footprint.has_danger(*danger)).collect();
    dangers.sort_by_key(|danger| Reverse(danger.severity()));
    dangers.into_iter().map(|danger| DetectionV1 { detector: FIRST_DANGER + danger as u8, severity: 0 })
}

fn danger_of(number: u8) -> Option<Danger> {
    let position = number.checked_sub(FIRST_DANGER)?;
    Danger::ALL.get(usize::from(position)).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_detector_except_dangerous_is_classified() {
        for name in detect::NAMES.into_iter().chain(behaviour::NAMES) {
            let number = detect::detector_number(name).expect("a detector");
            assert_eq!(classify_detection(number).is_some(), number != detect::DANGEROUS, "{name}");
        }
        assert_eq!(classify_detection(u8::MAX), None);
    }

    #[test]
    fn a_recorded_danger_keeps_its_name_and_classification() {
        for danger in Danger::ALL {
            let mut footprint = Footprint::default();
            footprint.add_danger_for(danger, "one", "a test");
            footprint.add_danger_for(danger, "another", "a test");

            let recorded: Vec<_> =
                danger_detections(&footprint).map(|detection| describe(detection.detector)).collect();
            let Classification { category, owasp } = classify_danger(danger);
            assert_eq!(recorded, [Some(ClassifiedFinding { name: danger.name().to_owned(), category, owasp })]);
        }
    }

    #[test]
    fn the_documentation_lists_every_finding_in_its_row() {
        let page = include_str!("../../../../docs/reference/finding-categories.md");
        for finding in (0..=u8::MAX).filter_map(describe) {
            let owasp = finding.owasp.map_or("none", OwaspId::as_str);
            let row = format!("| `{}` | {owasp} |", finding.category.as_str());
            let name = format!("`{}`", finding.name);
            assert!(page.lines().any(|line| line.starts_with(&row) && line.contains(&name)), "{finding:?}");
        }
    }
}
