//! Ends all faults and waits for the site to recover. The walk repairs nothing but by the commands that the status advises.

use std::time::Duration;

use super::{Checked, Walk};
use crate::act::Act;
use crate::model::Outcome;
use crate::oracles::{Violation, isolation, progress, truth};
use crate::view::{CLUSTERS, Cluster, Fields, Volume};

impl Walk {
    /// Waits until the site can take the next accident. Other long work goes on.
    pub(super) fn restore_redundancy(&mut self) -> Checked {
        self.check_forecast()?;
        self.end_faults();
        self.wait_for(Self::missing_redundancy)?;
        if let Some(node) = self.damaged.take() {
            let since_ms = self.site.now_ms();
            self.wait_for(|walk| {
                let scrub = &walk.view.pool(node)["scrub"];
                if (since_ms..=walk.site.now_ms()).contains(&scrub.number("started_ms")) {
                    return walk.missing_redundancy();
                }
                vec![Violation::new("progress/scrub", walk.site.gemel(node, "pool scrub start").errors)]
            })?;
        }
        self.is_disturbed = false;
        Ok(())
    }

    /// Waits for the switches. One that keeps waiting for an administrator is cancelled at both sites.
    fn finish_switches(&mut self) -> Checked {
        self.eventually(|walk, waited| {
            let mut running = Vec::new();
            for node in [walk.gateway, "far"].into_iter().filter(|_| walk.causes.has_switched) {
                let gemel = walk.site.gemel_at(node);
                let job = walk.site.programs.run(&format!("{gemel} --json job show switch:app=epr")).json();
                running.extend((!job.text("phase").is_empty()).then_some((gemel, job)));
            }
            if waited > Duration::from_secs(15)
                && running.iter().any(|(_, job)| !job.text("advice").is_empty())
            {
                running.iter().for_each(|(gemel, _)| {
                    drop(walk.site.programs.run(&format!("{gemel} job cancel switch:app=epr")))
                });
            }
            if waited > Duration::from_secs(15) && !running.is_empty() {
                walk.refresh()?;
                walk.follow_advice(walk.may_need_space())?;
            }
            Ok(running.first().map_or(Ok(()), |(_, job)| Err(Violation::new("progress/switch", job))))
        })
    }

    /// Waits until all work has ended, and the status is true.
    pub(super) fn settle(&mut self) -> Checked {
        self.check_forecast()?;
        self.end_pipe(false)?;
        self.restore_redundancy()?;
        self.finish_switches()?;
        for job in std::mem::take(&mut self.causes.paused_jobs) {
            self.site.gemel(self.gateway, &format!("job resume {job}"));
        }
        self.wait_for(|walk| {
            let (view, causes) = (&walk.view, &walk.causes);
            let mut found = [
                walk.missing_redundancy(),
                progress::pending_work(view, causes),
                truth::check_settled(view, causes),
                walk.undelivered_alerts(),
            ]
            .concat();
            found.extend(walk.site.floating_holders().and_then(|holders| truth::check_floating(&holders)));
            if found.is_empty() && view.status(Cluster::Pair)["health"] != "ok" {
                let status = walk.site.programs.run(&format!("{} status", walk.site.gemel_at(walk.gateway)));
                found.extend(
                    String::from_utf8_lossy(&status.data).lines().next().and_then(truth::check_headline),
                );
            }
            found
        })?;
        self.eventually(|walk, _| {
            let [a, b] = ["a", "b"].map(|node| walk.site.get(node, "/status").unwrap_or_default());
            Ok(truth::check_agreement([&a, &b]).map_or(Ok(()), Err))
        })?;
        self.record(truth::check_declarations(&self.view));
        if std::mem::take(&mut self.causes.was_disturbed) {
            self.observe(&[(&Act::new("settle"), &Outcome::Accepted.into())])?;
        }
        self.causes.in_doubt.clear();
        self.causes.was_short_of_space = CLUSTERS.map(|cluster| self.view.is_short_of_space(cluster, 0));
        self.causes
            .migrating
            .retain(|wwid| self.view.volumes.get(wwid).is_some_and(|volume| volume.is_deleted()));
        self.report.counts.add_check("settled states");
        Ok(())
    }

    /// Runs the changing commands that the alerts advise. Those that provide space are run only with `gives_space`.
    pub(super) fn follow_advice(&mut self, gives_space: bool) -> Checked<Outcome> {
        let mut acts = vec![];
        for (cluster, caller) in CLUSTERS.into_iter().zip(["", "far: "]) {
            for alert in self.view.alerts(cluster) {
                let node = alert.text("node");
                acts.extend(progress::advice(alert).find_map(|line| {
                    let line = match Act::new(line).verb().as_str() {
                        "disk replace" if !line.contains("DISK") => line.replace("PATH", "NEW-DISK"),
                        "node maintenance" | "node replace" | "volume adopt" | "host acknowledge" => {
                            line.to_owned()
                        }
                        "volume set" if gives_space => line.replace("SIZE", "0"),
                        "volume detach" if gives_space => line.to_owned(),
                        "pool expand"
                            if gives_space && alert["kind"] == "pool-filling" && !node.is_empty() =>
                        {
                            format!("gemel pool expand NEW-DISK NEW-DISK --node {node} --yes")
                        }
                        _ => return None,
                    };
                    Some(Act::new(&format!("{caller}{line}")))
                }));
            }
        }
        // A copy keeps a margin that is large in a small pool, so it may wait before the pool's own alert.
        for alert in
            self.view.alerts(Cluster::Pair).iter().filter(|alert| {
                gives_space && matches!(alert.text("kind"), "migration-stopped" | "work-stalled")
            })
        {
            let is_full = |node: &&str| {
                alert.text("message").contains(&format!("the pool of node {node} is nearly full"))
            };
            let expand = |node| Act::new(&format!("gemel pool expand NEW-DISK NEW-DISK --node {node} --yes"));
            acts.extend(["a", "b"].into_iter().filter(is_full).map(expand));
        }
        // The alert for a detach that waits for its quota comes only after a minute.
        for (cluster, caller) in CLUSTERS.into_iter().zip(["", "far: "]).filter(|_| gives_space) {
            let waiting = self
                .view
                .of(cluster)
                .filter(|volume| volume.facts["detach"].text("waiting").contains("--quota"));
            acts.extend(
                waiting
                    .map(|volume| Act::new(&format!("{caller}gemel volume set {} --quota 0", volume.name()))),
            );
        }
        acts.dedup();
        for act in &acts {
            self.perform(act)?;
            self.report.counts.add_check("advised commands");
        }
        Ok(if acts.is_empty() { Outcome::Inapplicable } else { Outcome::Accepted })
    }

    pub(super) fn wait_for(&mut self, objections: impl Fn(&Self) -> Vec<Violation>) -> Checked {
        self.eventually(|walk, waited| {
            walk.refresh()?;
            let Some(first) = objections(walk).into_iter().next() else { return Ok(Ok(())) };
            let is_stuck = first.signature.starts_with("progress/") && waited > Duration::from_secs(5);
            walk.follow_advice(is_stuck && walk.may_need_space())?;
            Ok(Err(first))
        })
    }

    /// Whether the results of the work may really not fit. Otherwise it has to end without more space.
    fn may_need_space(&self) -> bool {
        let is_limited =
            |volume: &Volume| volume.facts.number("quota_bytes") + volume.facts.number("reserved_bytes") > 0;
        let is_bulky = |volume: &Volume| volume.facts["compress"] == false && volume.space_bytes() > 4 << 20;
        self.view.volumes.values().any(|volume| is_limited(volume) || is_bulky(volume))
            || self.view.pools().any(|pool| self.plain_bytes * 3 > pool.number("capacity_bytes"))
    }

    pub(super) fn undelivered_alerts(&self) -> Vec<Violation> {
        self.site
            .recipient
            .iter()
            .flat_map(|recipient| truth::check_delivered(&self.view, &recipient.items()))
            .collect()
    }

    fn missing_redundancy(&self) -> Vec<Violation> {
        let mut found = progress::missing_redundancy(&self.view, &self.causes);
        let failing = self.site.members.iter().find(|(_, member)| member.exits > 0);
        if let Some((name, _)) = failing.filter(|_| self.view.status(Cluster::Pair).list("pools").len() < 2) {
            let log = self.site.log(name);
            let last_words = log.lines().rfind(|line| line.starts_with("gemel")).unwrap_or_default();
            found.insert(0, isolation::does_not_start(name, last_words, &self.causes));
        }
        if found.is_empty() && ["a", "b"].iter().any(|node| self.disks(node, "capacity").is_empty()) {
            found.push(Violation::new("progress/member", "a node reports no disks"));
        }
        found
    }
}
