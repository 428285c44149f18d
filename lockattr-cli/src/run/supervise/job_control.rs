//! Passes the terminal between the shell and the command, when the command is suspended or exits.

use std::mem;

use rustix::process::{Signal, WaitStatus, getpgrp, getsid, kill_current_process_group};

use super::{Supervisor, TerminationStage};
use crate::args::OnLost;
use crate::run::report::print_warning;
use crate::run::terminal::try_suspend_own_group;

impl Supervisor<'_> {
    /// Handles the command being stopped by `signal`, after Ctrl-Z or because it needs the terminal.
    ///
    /// Ctrl-Z reaches only the command's process group, but the shell watches this process. So this process's group
    /// stops too, and resumes the command once the shell has resumed it.
    pub(super) async fn on_child_suspended(&mut self, signal: i32) {
        let Some(terminal) = &self.terminal else { return };
        let tty_signal =
            [Signal::TTIN, Signal::TTOU].into_iter().find(|tty_signal| tty_signal.as_raw() == signal);
        let wants_terminal = tty_signal.is_some();

        if terminal.is_foreground_group(self.tree.main_group.0)
            || (wants_terminal && !terminal.is_own_group_in_foreground())
        {
            if terminal.is_foreground_group(self.tree.main_group.0) {
                terminal.set_foreground(getpgrp());
            }

            // If this group leads the session, no shell can resume it, but it may still get the terminal once another
            // command in its pipeline has exited. So the command is not terminated in that case.
            let is_session_leader = getsid(None).ok() == Some(getpgrp());
            // Stop this process's group with the signal that stopped the command, rather than always SIGTSTP. An
            // enclosing `timeout` ignores SIGTTIN and SIGTTOU, so its timer keeps running.
            let signal = tty_signal.unwrap_or(Signal::TSTP);
            if !try_suspend_own_group(signal).await
                && wants_terminal
                && !terminal.is_own_group_in_foreground()
                && !is_session_leader
            {
                return self.terminate_with_sighup();
            }
        } else if !wants_terminal {
            return;
        }

        if terminal.is_own_group_in_foreground() {
            terminal.set_foreground(self.tree.main_group.0);
        }

        // If the lock expired in the meantime, the command must not be resumed.
        if self.held.is_held() || self.options.on_lost == OnLost::Warn {
            self.signal_main_group(Signal::CONT);
        }
    }

    /// Terminates a command that would wait for the terminal forever, as the kernel does for an orphaned, stopped job.
    fn terminate_with_sighup(&mut self) {
        if self.stage == TerminationStage::Running {
            print_warning(
                "the command needs the terminal, but no shell can bring it to the foreground; stopping it",
            );
            self.signal_main_group(Signal::HUP);
            self.start_termination(self.kill_timeout());
        } else {
            self.signal_main_group(Signal::CONT);
        }
    }

    pub(super) fn reclaim_terminal_and_propagate_sigint(&mut self, status: WaitStatus) {
        let Some(terminal) = mem::take(&mut self.terminal) else { return };
        if terminal.is_foreground_group(self.tree.main_group.0) {
            terminal.set_foreground(getpgrp());
            // Ctrl-C reached only the command's group, but was meant for the enclosing script too.
            if status.terminating_signal() == Some(Signal::INT.as_raw()) {
                let _ = kill_current_process_group(Signal::INT);
            }
        }
    }
}
