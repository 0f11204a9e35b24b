//! Reads and writes a residency as operators do: names of presets and of regions, with commas.
//!
//! A home records regions, never a preset's name. A later release that knows more regions therefore
//! widens no residency.

use std::collections::BTreeSet;
use std::str::FromStr;

use super::home::check_place_name;

/// The preset that allows every region.
pub const ANYWHERE: &str = "ANYWHERE";
/// The preset that stands for [`EU`].
const EU_PRESET: &str = "EU_GDPR";

/// Regions in member states of the European Union. London, Zurich and Oslo are in none.
const EU: &[&str] = &[
    // Amazon Web Services
    "eu-central-1",
    "eu-north-1",
    "eu-south-1",
    "eu-south-2",
    "eu-west-1",
    "eu-west-3",
    "eusc-de-east-1",
    // Google Cloud
    "europe-central2",
    "europe-north1",
    "europe-north2",
    "europe-southwest1",
    "europe-west1",
    "europe-west3",
    "europe-west4",
    "europe-west8",
    "europe-west9",
    "europe-west10",
    "europe-west12",
    // Microsoft Azure
    "austriaeast",
    "belgiumcentral",
    "denmarkeast",
    "francecentral",
    "francesouth",
    "germanynorth",
    "germanywestcentral",
    "italynorth",
    "northeurope",
    "polandcentral",
    "spaincentral",
    "swedencentral",
    "swedensouth",
    "westeurope",
];

/// Each preset with its regions. One without regions allows transfers to any region.
pub const PRESETS: [(&str, &[&str]); 2] = [(ANYWHERE, &[]), (EU_PRESET, EU)];

/// A residency as an operator wrote it, such as `EU_GDPR,eu-central-2`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Residency {
    /// The allowed regions, in order and each once. Empty for any.
    pub regions: Vec<String>,
    /// Those of them that were written out, and so may be misspelt.
    written: Vec<String>,
}

impl FromStr for Residency {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut regions = BTreeSet::new();
        let mut written = Vec::new();
        for word in text.split(',').map(str::trim) {
            match PRESETS.iter().find(|(name, _)| *name == word) {
                Some((_, [])) if text.contains(',') => return Err(format!("{word} allows any region: write it alone")),
                Some((_, preset)) => regions.extend(preset.iter().copied()),
                None => {
                    check_place_name("region", word)?;
                    regions.insert(word);
                    written.push(word.to_owned());
                }
            }
        }
        Ok(Self { regions: regions.into_iter().map(str::to_owned).collect(), written })
    }
}

impl Residency {
    /// Checks that a home in this region can have the residency.
    ///
    /// # Errors
    /// Names the allowed regions, and the presets in case one was misspelt.
    pub fn check_region(&self, region: &str) -> Result<(), String> {
        if self.regions.is_empty() || self.regions.iter().any(|allowed| allowed == region) {
            return Ok(());
        }
        let why = format!("{region} is outside the residency {}", residency_text(&self.regions));
        match self.written.is_empty() {
            true => Err(why),
            false => Err(format!("{why}; the presets are {}", PRESETS.map(|(name, _)| name).join(", "))),
        }
    }

    /// Returns a warning about regions that were written out and have no nodes.
    pub fn warning(&self, has_nodes: impl Fn(&str) -> bool) -> Option<String> {
        let empty: Vec<&str> = self.written.iter().map(String::as_str).filter(|region| !has_nodes(region)).collect();
        (!empty.is_empty()).then(|| format!("the residency names {}, where no node is: misspelt?", empty.join(", ")))
    }
}

/// Writes the regions of a residency briefly, in a form that [`Residency`] reads.
pub fn residency_text(regions: &[String]) -> String {
    if regions.is_empty() {
        return ANYWHERE.to_owned();
    }
    let has_eu = EU.iter().all(|region| regions.iter().any(|allowed| allowed == region));
    let others = regions.iter().map(String::as_str).filter(|region| !has_eu || !EU.contains(region));
    has_eu.then_some(EU_PRESET).into_iter().chain(others).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Residency {
        text.parse().expect("a residency")
    }

    #[test]
    fn the_eu_has_regions_of_three_clouds_and_neither_london_nor_zurich() {
        for region in ["eu-west-3", "europe-west4", "swedencentral"] {
            assert_eq!(read("EU_GDPR").check_region(region), Ok(()));
        }
        for region in ["eu-west-2", "eu-central-2", "europe-west2", "europe-west6", "uksouth", "switzerlandnorth"] {
            assert_eq!(read("EU_GDPR").check_region(region), Err(format!("{region} is outside the residency EU_GDPR")));
        }
    }

    #[test]
    fn a_mistake_never_allows_more() {
        assert!(read("eu_gdpr").check_region("eu-west-1").is_err_and(|why| why.contains("the presets are")));
        for bad in ["", "a,,b", "a b", "ANYWHERE,eu-west-1"] {
            assert!(bad.parse::<Residency>().is_err(), "{bad}");
        }
    }

    #[test]
    fn a_residency_reads_back_from_its_text() {
        for (text, brief) in [("ANYWHERE", ANYWHERE), ("b, a,b", "a,b"), ("zurich,EU_GDPR", "EU_GDPR,zurich")] {
            assert_eq!(residency_text(&read(text).regions), brief);
            assert_eq!(read(brief).regions, read(text).regions);
        }
    }

    #[test]
    fn only_a_region_that_was_written_out_can_be_misspelt() {
        let warning = |text| read(text).warning(|region| region == "eu-west-1");
        assert_eq!(warning("EU_GDPR,eu-west-1"), None);
        assert!(warning("eu-west-1,eu-wset-3").is_some_and(|warning| warning.contains("names eu-wset-3, where")));
    }
}
