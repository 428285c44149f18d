#!/usr/bin/env bash
# Runs a command on the CPU time that other processes leave idle, so that tests on the real clock can run beside it.
#
# `nice` is not enough where Linux divides the CPU among sessions first, because each test server has its own session.
: "${1:?usage: ci/idle.sh COMMAND…}"

setsid bash -c '{ echo 19 >/proc/self/autogroup; } 2>/dev/null; exec chrt --idle 0 "$@"' idle "$@" &
# The new session gets no signal from the terminal.
trap 'kill -TERM -- "-$!"' HUP INT TERM
wait $!
