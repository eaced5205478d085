#!/bin/sh
# rustdoc with its unstable options. If cargo itself saw the variable, it would build the dependencies again.
RUSTC_BOOTSTRAP=1 exec rustdoc "$@"
