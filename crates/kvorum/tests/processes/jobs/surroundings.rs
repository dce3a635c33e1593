//! What stands between kvorum and its job: a program that changes the user, or a `/proc` that hides processes.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use super::Stage;
use crate::cluster::Cluster;

const TREE: &str = "echo $$ >first; . ./0";
const MOUNT_PROC: &str = "mount -t proc -o hidepid=invisible proc /proc";

#[derive(Clone, Copy, Debug)]
pub enum Surroundings {
    Plain,
    /// The job runs under this command.
    Wrapper(&'static str),
    /// kvorum runs as an ordinary user, from whom `/proc` hides the processes of these programs.
    Hidden(&'static str),
}

impl Surroundings {
    pub fn are_available(self) -> bool {
        let probe = match self {
            Surroundings::Plain => return true,
            _ if !rustix::process::geteuid().is_root() => return false,
            Surroundings::Wrapper(wrapper) => format!("{wrapper} true"),
            Surroundings::Hidden(_) => format!("unshare --mount {MOUNT_PROC} && setpriv --reuid 65534 true"),
        };
        let ran = Command::new("sh").args(["-c", &probe]).output();
        ran.is_ok_and(|ran| ran.status.success())
    }

    /// A stage whose job runs the script `0`, in a process whose ID is in the file `first`.
    pub async fn stage(self, cluster: &Cluster) -> Stage {
        let stage = match self {
            Surroundings::Plain => return Stage::new(cluster, TREE).await,
            Surroundings::Hidden(_) => Stage::new(cluster, TREE).await,
            Surroundings::Wrapper(wrapper) => {
                // `sudo` closes inherited files, so the wrapped script takes the `flock` again.
                let job =
                    format!("chmod a+r *; exec 9>&-; exec {wrapper} sh -c 'exec 9<flock; flock 9; {TREE}'");
                Stage::new(cluster, &job).await
            }
        };
        fs::set_permissions(stage.directory.path(), Permissions::from_mode(0o777)).unwrap();
        stage
    }

    /// The command line that runs `supervisor` in these surroundings.
    pub fn around(self, stage: &Stage, supervisor: &str) -> String {
        let Surroundings::Hidden(programs) = self else {
            return supervisor.to_owned();
        };
        // A process is hidden if its user may not read its program. The user may also lack the way to kvorum's binary.
        let script = format!(
            r#"set -e
            chmod a+r *
            for program in {programs}; do install -m 711 "$(command -v $program)" .; done
            touch binary; mount --bind "$1" binary; shift
            {MOUNT_PROC}
            PATH=.:$PATH exec setpriv --reuid 65534 --regid 65534 --clear-groups ./binary "$@""#
        );
        stage.write("hide", &script);
        format!("unshare --mount sh hide {supervisor}")
    }
}
