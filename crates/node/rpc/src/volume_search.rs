//! Finds volumes by what people paste: a WWID as any host writes it, words, or labels.

use super::management::{ListVolumesRequest, Volume};

impl Volume {
    /// Whether `text` is this volume's target name, or its WWID as ESXi, Linux or Windows shows it, with or without a
    /// device path.
    pub fn is_identified_by(&self, text: &str) -> bool {
        let text = text.trim().to_ascii_lowercase();
        let digits = self.naa.strip_prefix("naa.").filter(|digits| !digits.is_empty());
        text == self.target || digits.is_some_and(|digits| text.contains(digits))
    }
}

impl ListVolumesRequest {
    /// Whether `volume` has the labels and the search words. Case is ignored in the words.
    pub fn matches(&self, volume: &Volume) -> bool {
        let has_label = |(key, value): (&String, &String)| {
            volume.labels.get(key).is_some_and(|known| value.is_empty() || known == value)
        };
        let has_word = |word: &str| {
            let word = word.to_lowercase();
            let labels = volume.labels.iter().map(|(key, value)| format!("{key}={value}"));
            let mut texts = [volume.name.clone(), volume.description.clone()].into_iter().chain(labels);
            // A few digits occur in every WWID.
            let is_in_wwid = word.len() >= MIN_WWID_PART
                && [&volume.wwid, &volume.naa].iter().any(|id| id.contains(&word));
            is_in_wwid
                || volume.is_identified_by(&word)
                || texts.any(|text| text.to_lowercase().contains(&word))
        };
        let is_wanted = !self.unprotected || volume.protected == Some(false);
        is_wanted && self.labels.iter().all(has_label) && self.search.split_whitespace().all(has_word)
    }
}

const MIN_WWID_PART: usize = 8;

#[cfg(test)]
mod tests {
    use super::*;

    const DIGITS: &str = "602676d5a1b2c3d4e5f60718293a4b5c";

    fn volume() -> Volume {
        Volume {
            name: "pacs".to_owned(),
            description: "Images of Radiology".to_owned(),
            labels: [("owner".to_owned(), "anne".to_owned())].into(),
            target: "iqn.2026-11.io.gemel:demo:old".to_owned(),
            wwid: format!("3{DIGITS}"),
            naa: format!("naa.{DIGITS}"),
            ..Volume::default()
        }
    }

    #[test]
    fn a_wwid_is_recognized_as_each_host_writes_it() {
        let prefixes =
            ["naa.", "3", "/dev/mapper/3", "/dev/disk/by-id/wwn-0x", "scsi-3", "/vmfs/devices/disks/naa."];
        for text in
            prefixes.map(|prefix| format!("{prefix}{DIGITS}")).into_iter().chain([DIGITS.to_uppercase()])
        {
            assert!(volume().is_identified_by(&text), "{text}");
        }
        assert!(volume().is_identified_by("iqn.2026-11.io.gemel:demo:old"));
        assert!(!volume().is_identified_by(&DIGITS[1..]) && !Volume::default().is_identified_by(DIGITS));
    }

    #[test]
    fn all_words_and_labels_must_match() {
        let finds = |search: &str, label: Option<(&str, &str)>| {
            let labels = label.map(|(key, value)| (key.to_owned(), value.to_owned())).into_iter().collect();
            ListVolumesRequest { search: search.to_owned(), labels, deleted: false, ..Default::default() }
                .matches(&volume())
        };
        assert!(
            finds("", None) && finds("radio PAC", None) && finds("owner=an", None) && finds("293a4b5c", None)
        );
        assert!(!finds("radio mail", None) && !finds("60", None) && !finds("gemel", None));
        assert!(finds("", Some(("owner", "anne"))) && finds("", Some(("owner", ""))));
        assert!(!finds("", Some(("owner", "an"))) && !finds("", Some(("tier", ""))));
    }
}
