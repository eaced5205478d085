//! Reads a device's SMART health data with `smartctl` from smartmontools.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Deserialize;

use super::Health;
use gemel_message::{Message, message};

/// Queries the device behind `path`. `suspicions` counts the consecutive queries that reported bad sectors.
pub async fn poll(path: &Path, suspicions: &mut u32) -> Health {
    let device = match device_under(path) {
        Ok(Some(device)) => device,
        Ok(None) => return Health::File,
        Err(error) => {
            return Health::Unknown(message!("smart-device-inaccessible", path = path.display(), error));
        }
    };
    match query(async |options| run(&device, options).await).await {
        Ok(answer) => judge(&answer, suspicions),
        Err(reason) => Health::Unknown(reason),
    }
}

/// Asks for the health, and for the logs that have wear and defects.
async fn query(run: impl AsyncFn(&[&str]) -> Result<Vec<u8>, Message>) -> Result<Answer, Message> {
    if let Ok(answer) = serde_json::from_slice(&run(&[OPTIONS, LOGS].concat()).await?) {
        return Ok(answer);
    }
    // smartctl 7.3, which Debian 12 has, aborts without JSON when it lists a pending defect of a SCSI disk.
    let answer: Answer = serde_json::from_slice(&run(OPTIONS).await?)
        .map_err(|error| message!("smartctl-output-invalid", error))?;
    Ok(Answer { has_unlisted_defects: answer.device.protocol == "SCSI", ..answer })
}

async fn run(device: &Path, options: &[&str]) -> Result<Vec<u8>, Message> {
    let mut command = tokio::process::Command::new(PROGRAM);
    command.args(options).arg(device).kill_on_drop(true);
    command.stdin(std::process::Stdio::null()).stderr(std::process::Stdio::null());
    match tokio::time::timeout(TIMEOUT, command.output()).await {
        // The exit status is redundant: the output has the same information.
        Ok(Ok(output)) => Ok(output.stdout),
        Ok(Err(error)) if error.kind() == std::io::ErrorKind::NotFound => {
            Err(message!("smartctl-not-installed"))
        }
        Ok(Err(error)) => Err(message!("smartctl-not-started", error)),
        Err(_) => Err(message!("smartctl-timed-out", seconds = TIMEOUT.as_secs())),
    }
}

/// The whole device behind a path, resolving links and partitions. `None` for a file.
fn device_under(path: &Path) -> std::io::Result<Option<PathBuf>> {
    use std::os::unix::fs::FileTypeExt;
    let path = path.canonicalize()?;
    if !path.metadata()?.file_type().is_block_device() {
        return Ok(None);
    }
    let Some(name) = path.file_name() else { return Ok(Some(path)) };
    let known = Path::new("/sys/class/block").join(name);
    if !known.join("partition").exists() {
        return Ok(Some(path));
    }
    let whole =
        known.canonicalize()?.parent().and_then(Path::file_name).map(|name| Path::new("/dev").join(name));
    Ok(Some(whole.unwrap_or(path)))
}

/// The relevant parts of the output of `smartctl --json`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Answer {
    smartctl: Messages,
    device: Device,
    smart_support: Option<Support>,
    smart_status: Option<Status>,
    temperature: Option<Temperature>,
    power_on_time: Option<PowerOn>,
    ata_smart_attributes: Attributes,
    nvme_smart_health_information_log: Option<NvmeHealth>,
    ata_device_statistics: Statistics,
    scsi_percentage_used_endurance_indicator: Option<u64>,
    scsi_grown_defect_list: Option<u64>,
    scsi_pending_defects: PendingDefects,
    scsi_error_counter_log: BTreeMap<String, ErrorCounters>,
    /// Since smartctl 7.5, for all protocols. For ATA, it may be a guess.
    endurance_used: Endurance,
    /// There are pending defects, which smartctl could not count.
    #[serde(skip)]
    has_unlisted_defects: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Device {
    protocol: String,
}

#[derive(Debug, Default, Deserialize)]
struct Endurance {
    current_percent: Option<u64>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct PendingDefects {
    count: u64,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ErrorCounters {
    total_uncorrected_errors: Counter,
}

/// ACS-3, Device Statistics log (04h).
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Statistics {
    pages: Vec<StatisticsPage>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct StatisticsPage {
    number: u8,
    table: Vec<Statistic>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Statistic {
    offset: u16,
    value: Option<u64>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Messages {
    messages: Vec<Diagnostic>,
}

#[derive(Debug, Deserialize)]
struct Diagnostic {
    string: String,
}

#[derive(Debug, Deserialize)]
struct Support {
    available: bool,
}

#[derive(Debug, Deserialize)]
struct Status {
    passed: bool,
}

#[derive(Debug, Deserialize)]
struct Temperature {
    current: Option<i64>,
}

#[derive(Debug, Deserialize)]
struct PowerOn {
    hours: Option<Counter>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Attributes {
    table: Vec<Attribute>,
}

#[derive(Debug, Deserialize)]
struct Attribute {
    #[serde(default)]
    name: String,
    id: Option<u8>,
    /// The normalized value.
    value: Option<u64>,
    raw: Raw,
}

impl Attribute {
    /// The share of the write endurance that is used, if this attribute counts down from 100 with it.
    fn percent_used(&self) -> Option<u64> {
        let (id, value, name) = (self.id?, self.value?, self.name.as_str());
        let left = match name {
            // Some makes have the remainder in the raw value instead.
            _ if name.starts_with("SSD_Life_Left") && self.raw.value <= 100 => value.max(self.raw.value),
            // Makes that smartctl does not know may have 0 for good.
            "Wear_Leveling_Count" if value == 0 => return None,
            _ if id >= 100 && LIFE_LEFT.iter().any(|start| name.starts_with(start)) => value,
            // Under another number, this one may count up. smartctl also gives the name to attribute 233 of unknown makes.
            "Media_Wearout_Indicator" if id == 233 && value > 0 => value,
            _ => return None,
        };
        // A normalized value ends at 1.
        Some(if left <= 1 { 100 } else { 100u64.saturating_sub(left) })
    }
}

#[derive(Debug, Deserialize)]
struct Raw {
    value: u64,
}

/// NVM Express base specification, SMART / health information log page (02h).
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct NvmeHealth {
    critical_warning: u8,
    percentage_used: u64,
    media_errors: Counter,
}

/// A counter. In NVMe it has 128 bits, and some firmware leaves garbage in the upper ones.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
struct Counter(f64);

impl Counter {
    fn get(self) -> Option<u64> {
        (self.0 < u64::MAX as f64).then_some(self.0 as u64)
    }
}

fn judge(answer: &Answer, suspicions: &mut u32) -> Health {
    let (mut failing, bad_sectors) = (answer.failing(), answer.bad_sectors());
    *suspicions = if bad_sectors.is_empty() { 0 } else { suspicions.saturating_add(1) };
    if *suspicions >= BAD_SECTOR_READINGS {
        failing.extend(bad_sectors);
    }
    if !failing.is_empty() {
        return Health::Failing(Message::list(failing));
    }
    // smartctl passes a SCSI disk without SMART, such as a virtual disk or a RAID controller's.
    let has_none = answer.smart_support.as_ref().is_some_and(|support| !support.available);
    if answer.smart_status.is_some() && !has_none {
        return Health::Good(Message::list(answer.figures()));
    }
    let said = answer.smartctl.messages.first().map(|message| message.string.clone());
    let why = if has_none { None } else { said };
    Health::Unknown(why.map_or_else(|| message!("smart-not-supported"), Message::plain))
}

impl Answer {
    /// The raw count of an ATA attribute, looked up by its names in smartctl's database. Vendors reuse the attribute
    /// numbers for other purposes.
    fn attribute(&self, names: &[&str]) -> u64 {
        let found =
            self.ata_smart_attributes.table.iter().find(|attribute| names.contains(&attribute.name.as_str()));
        // The upper bytes are vendor-specific.
        found.map_or(0, |attribute| attribute.raw.value & 0xffff_ffff)
    }

    /// The share of the rated write endurance that is used. What a standard defines comes before a vendor's attribute.
    fn percent_used(&self) -> Option<u64> {
        let solid_state = self.ata_device_statistics.pages.iter().find(|page| page.number == 7);
        (self.nvme_smart_health_information_log.as_ref().map(|nvme| nvme.percentage_used))
            .or(self.scsi_percentage_used_endurance_indicator)
            .or_else(|| solid_state?.table.iter().find(|statistic| statistic.offset == 8)?.value)
            .or_else(|| self.ata_smart_attributes.table.iter().filter_map(Attribute::percent_used).max())
            .or(self.endurance_used.current_percent)
    }

    /// Over the device's life.
    fn media_errors(&self) -> u64 {
        let of_nvme = self.nvme_smart_health_information_log.iter().map(|nvme| nvme.media_errors);
        let of_scsi = self.scsi_error_counter_log.values().map(|counters| counters.total_uncorrected_errors);
        of_nvme.chain(of_scsi).filter_map(Counter::get).fold(0, u64::saturating_add)
    }

    fn bad_sectors(&self) -> Vec<Message> {
        let pending = self.attribute(PENDING).max(self.scsi_pending_defects.count);
        let uncorrectable = self.attribute(UNCORRECTABLE);
        let found = [
            self.has_unlisted_defects.then(|| message!("smart-pending-defects")),
            (pending > 0).then(|| message!("smart-pending-sectors", count = pending)),
            (uncorrectable > 0).then(|| message!("smart-uncorrectable-sectors", count = uncorrectable)),
        ];
        found.into_iter().flatten().collect()
    }

    /// The reasons why the device counts as failing.
    fn failing(&self) -> Vec<Message> {
        let mut why = Vec::new();
        if self.smart_status.as_ref().is_some_and(|status| !status.passed) {
            why.push(message!("smart-self-assessment-failed"));
        }
        if let Some(nvme) = &self.nvme_smart_health_information_log {
            why.extend(
                (0..8u8).filter(|bit| nvme.critical_warning & (1u8 << bit) != 0).filter_map(nvme_warning),
            );
        }
        if let Some(percent @ 100..) = self.percent_used() {
            why.push(message!("smart-endurance-used", percent));
        }
        why
    }

    /// Details worth showing for a healthy device.
    fn figures(&self) -> Vec<Message> {
        let nonzero = |count: u64| (count > 0).then_some(count);
        let degrees = self.temperature.as_ref().and_then(|it| it.current);
        let hours = self.power_on_time.as_ref().and_then(|it| it.hours?.get());
        let figures = [
            degrees.map(|degrees| message!("smart-temperature", degrees)),
            hours.map(|hours| message!("smart-power-on-hours", hours)),
            self.percent_used().map(|percent| message!("smart-endurance-used", percent)),
            nonzero(self.attribute(REALLOCATED)).map(|count| message!("smart-reallocated-sectors", count)),
            self.scsi_grown_defect_list.and_then(nonzero).map(|count| message!("smart-grown-defects", count)),
            nonzero(self.media_errors()).map(|count| message!("smart-media-errors", count)),
        ];
        figures.into_iter().flatten().collect()
    }
}

/// The meaning of a bit in the NVMe critical warning field.
fn nvme_warning(bit: u8) -> Option<Message> {
    match bit {
        0 => Some(message!("nvme-spare-low")),
        1 => Some(message!("nvme-temperature-out-of-range")),
        2 => Some(message!("nvme-reliability-degraded")),
        3 => Some(message!("nvme-read-only")),
        4 => Some(message!("nvme-power-loss-protection-failed")),
        5 => Some(message!("nvme-persistent-memory-read-only")),
        _ => None,
    }
}

const PROGRAM: &str = "smartctl";
const OPTIONS: &[&str] = &["--json", "--info", "--health", "--attributes", "--log=ssd"];
/// Either makes smartctl list a SCSI disk's pending defects.
const LOGS: &[&str] = &["--log=error", "--log=defects"];
/// Timeout of `smartctl`.
const TIMEOUT: Duration = Duration::from_secs(30);
/// ATA attributes: reallocated, pending and offline uncorrectable sectors.
const REALLOCATED: &[&str] = &["Reallocated_Sector_Ct"];
const PENDING: &[&str] = &["Current_Pending_Sector", "Pending_Sector_Count"];
const UNCORRECTABLE: &[&str] =
    &["Offline_Uncorrectable", "Uncorrectable_Sector_Ct", "Offline_Scan_UNC_SectCt"];
/// The starts of the names of attributes that count down with the endurance.
const LIFE_LEFT: &[&str] = &["SSD_Life_Left", "Wear_Leveling", "Percent_Lifetime_Remain"];
/// Healthy SSDs of some makes report a pending sector for minutes at a time.
const BAD_SECTOR_READINGS: u32 = 3;

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_output(text: &[u8], suspicions: &mut u32) -> Health {
        judge(&serde_json::from_slice(text).unwrap(), suspicions)
    }

    /// The verdict on a disk that passes its own check, and reports these fields.
    fn verdict(fields: &str) -> String {
        let health =
            parse_output(format!(r#"{{"smart_status":{{"passed":true}},{fields}}}"#).as_bytes(), &mut 9);
        format!("{}: {}", health.name(), health.detail())
    }

    #[test]
    fn wear_counts_with_each_protocol_and_version_of_smartctl() {
        let attribute = |id: u8, name: &str, value: u8, raw: u32| {
            format!(
                r#""ata_smart_attributes":{{"table":[{{"id":{id},"name":"{name}","value":{value},"raw":{{"value":{raw}}}}}]}}"#
            )
        };
        let statistic = |percent: u8| {
            format!(
                r#""ata_device_statistics":{{"pages":[{{"number":7,"table":[{{"offset":8,"value":{percent}}}]}}]}}"#
            )
        };
        for (fields, state, percent) in [
            (r#""scsi_percentage_used_endurance_indicator":104"#.to_owned(), "failing", 104),
            (r#""scsi_percentage_used_endurance_indicator":99"#.to_owned(), "good", 99),
            (r#""endurance_used":{"current_percent":100}"#.to_owned(), "failing", 100),
            (statistic(120), "failing", 120),
            (statistic(4) + "," + &attribute(177, "Wear_Leveling_Count", 0, 40), "good", 4),
            (attribute(177, "Wear_Leveling_Count", 1, 3012), "failing", 100),
            (attribute(173, "Wear_Leveling_Count", 200, 1), "good", 0),
            (attribute(202, "Percent_Lifetime_Remain", 0, 100), "failing", 100),
            (attribute(233, "Media_Wearout_Indicator", 1, 0), "failing", 100),
            (attribute(231, "SSD_Life_Left", 1, 0), "failing", 100),
            (attribute(231, "SSD_Life_Left", 1, 99), "good", 1),
        ] {
            assert_eq!(verdict(&fields), format!("{state}: {percent} % of write endurance used"), "{fields}");
        }
        assert_eq!(verdict(&attribute(177, "Wear_Leveling_Count", 0, 0)), "good: ");
        assert_eq!(verdict(&attribute(230, "Media_Wearout_Indicator", 1, 0)), "good: ");
        assert_eq!(verdict(&attribute(233, "Media_Wearout_Indicator", 0, 5120)), "good: ");
    }

    #[test]
    fn a_scsi_disk_reports_defects_and_is_unknown_without_smart() {
        assert_eq!(
            verdict(r#""scsi_pending_defects":{"count":2}"#),
            "failing: 2 unreadable (pending) sectors"
        );
        let errors = r#""scsi_error_counter_log":{"read":{"total_uncorrected_errors":3},"verify":{"total_uncorrected_errors":1}}"#;
        assert_eq!(verdict(errors), "good: 4 media errors");
        assert_eq!(
            verdict(r#""smart_support":{"available":false}"#),
            "unknown: the device does not support SMART"
        );
    }

    #[tokio::test]
    async fn a_smartctl_that_aborts_on_pending_defects_still_reveals_them() {
        for (protocol, state) in [("SCSI", "failing"), ("ATA", "good")] {
            let run = async |options: &[&str]| {
                Ok(match options.iter().any(|option| LOGS.contains(option)) {
                    true => b"Smartctl: Exception".to_vec(),
                    false => format!(
                        r#"{{"device":{{"protocol":"{protocol}"}},"smart_status":{{"passed":true}}}}"#
                    )
                    .into_bytes(),
                })
            };
            assert_eq!(judge(&query(run).await.unwrap(), &mut 9).name(), state);
        }
        assert!(query(async |_| Ok(b"no".to_vec())).await.unwrap_err().contains("cannot parse"));
    }

    #[test]
    fn smartctl_output_is_parsed() {
        let good = |text: &str| Health::Good(Message::plain(text));
        let failing = |text: &str| Health::Failing(Message::plain(text));
        let unknown = |text: &str| Health::Unknown(Message::plain(text));
        for (answer, health) in [
            (
                r#"{"smart_status":{"passed":true},"temperature":{"current":34},"power_on_time":{"hours":812},
                    "ata_smart_attributes":{"table":[{"name":"Reallocated_Sector_Ct","raw":{"value":2}},{"id":197,"raw":{"value":0}}]}}"#,
                good("34 °C, 812 power-on hours, 2 reallocated sectors"),
            ),
            (
                r#"{"smart_status":{"passed":true},"ata_smart_attributes":{"table":[{"id":198,"name":"Host_Reads_GiB","raw":{"value":8}}]}}"#,
                good(""),
            ),
            (r#"{"smart_status":{"passed":false}}"#, failing("SMART predicts imminent failure")),
            (
                r#"{"smart_status":{"passed":true},
                    "nvme_smart_health_information_log":{"critical_warning":0,"percentage_used":3,"media_errors":1}}"#,
                good("3 % of write endurance used, 1 media error"),
            ),
            (
                r#"{"smart_status":{"passed":true},
                    "nvme_smart_health_information_log":{"critical_warning":4,"percentage_used":101}}"#,
                failing("reliability is degraded, 101 % of write endurance used"),
            ),
            (
                r#"{"smart_status":{"passed":true},"power_on_time":{"hours":18446744073709551616},
                    "nvme_smart_health_information_log":{"critical_warning":4,"media_errors":79228162514264337593543950348}}"#,
                failing("reliability is degraded"),
            ),
            (r#"{"smart_status":{"passed":true},"scsi_grown_defect_list":7}"#, good("7 grown defects")),
            (
                r#"{"smartctl":{"exit_status":1,"messages":[{"string":"/dev/vda: Unable to detect device type"}]}}"#,
                unknown("/dev/vda: Unable to detect device type"),
            ),
            (
                r#"{"smartctl":{"messages":[{"string":"x"}]},"smart_support":{"available":false}}"#,
                unknown("the device does not support SMART"),
            ),
            ("{}", unknown("the device does not support SMART")),
        ] {
            let shown = |health: Health| (std::mem::discriminant(&health), health.detail().to_string());
            assert_eq!(shown(parse_output(answer.as_bytes(), &mut 9)), shown(health), "{answer}");
        }
    }

    #[test]
    fn pending_sectors_count_once_they_persist() {
        let mut suspicions = 0;
        let names = [1, 0, 1, 1, 0, 1, 1, 8, 8, 0].map(|sectors| {
            let table = serde_json::json!([{ "id": 197, "name": "Current_Pending_Sector", "raw": { "value": sectors } }]);
            let answer = serde_json::json!({ "smart_status": { "passed": true }, "ata_smart_attributes": { "table": table } });
            parse_output(answer.to_string().as_bytes(), &mut suspicions).detail().to_string()
        });
        let failing = "8 unreadable (pending) sectors";
        assert_eq!(names, ["", "", "", "", "", "", "", failing, failing, ""]);
    }

    #[tokio::test]
    async fn files_have_no_health_and_what_is_gone_none_that_is_known() {
        let place = tempfile::tempdir().unwrap();
        let file = place.path().join("disk");
        std::fs::write(&file, "").unwrap();
        assert_eq!(poll(&file, &mut 0).await, Health::File);
        let gone = poll(&place.path().join("gone"), &mut 0).await;
        assert!(
            matches!(gone, Health::Unknown(why) if why.starts_with("cannot access") && why.contains("gone:"))
        );
    }
}
