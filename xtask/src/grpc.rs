//! The checks of the public protos and of the examples that use them.

use std::path::Path;
use std::process::Command;

use crate::process::succeeds;

/// Checks the protos and the examples in Java and JavaScript. Also generates the code without which
/// `go vet` cannot check the examples in Go.
pub(crate) fn check(root: &Path) -> bool {
    let dir = root.join("xtask/grpc");
    let run = |program: &str, arguments: &str| {
        succeeds(Command::new(program).args(arguments.split(' ')).current_dir(&dir))
    };
    run("npm", "ci --prefer-offline --ignore-scripts --no-audit --no-fund")
        && run("python3", "protos.py")
        && run("npm", "run --silent layout")
        && run("npm", "run --silent types")
        && run("npm", "run --silent servicebus")
        && run("npm", "run --silent generate")
}
