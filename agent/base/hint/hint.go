// Package hint holds the commands that messages suggest, in the syntax of each operating system's shell.
package hint

import (
	"runtime"
	"strings"
)

// Table holds the suggestions for one operating system. Fields that end in F are formats.
type Table struct {
	Manager, Unit                  string // the service manager, and its name for usher
	Start, Enable                  string
	Log, LogTail                   string
	Sudo                           string // the prefix of a privileged command
	Privileged, Superuser          string // the endings of "run the command with ..." and of "run it as ..."
	SetEnvF                        string // set a variable for the next command
	Apostrophe                     string // how to write an apostrophe inside a single-quoted string
	ProcessF, DiskF, Ports, Memory string
	CheckClock, SetClock           string
}

// Local returns the table for this machine.
func Local() Table { return For(runtime.GOOS == "windows") }

// POSIX returns the table for a POSIX shell. It is for commands that may be typed on any machine.
func POSIX() Table { return For(false) }

// Quote returns s as one word of a command line, in quotes if it needs them.
func (t Table) Quote(s string) string {
	const plain = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_-./:@%+,="
	if s != "" && strings.Trim(s, plain) == "" {
		return s
	}
	return "'" + strings.ReplaceAll(s, "'", t.Apostrophe) + "'"
}

// For returns the table for PowerShell 5.1 and later, or the one for a POSIX shell with systemd.
func For(windows bool) Table {
	if windows {
		const log = `Get-Content $env:ProgramData\usher\logs\usher.log -Tail 50`
		return Table{
			Manager: "Windows", Unit: "service usher",
			Start: "Start-Service usher", Enable: "Set-Service usher -StartupType Automatic",
			Log: log, LogTail: log,
			Privileged: "an elevated PowerShell (Run as administrator)", Superuser: "an administrator",
			SetEnvF: "$env:%s = '%s'; ", Apostrophe: "''",
			ProcessF: "Get-Service usher and Get-Process -Id %d", DiskF: "Get-Volume -FilePath '%s', and the System event log",
			Ports: "Get-NetTCPConnection -State Listen", Memory: "Get-Process | Sort-Object WS | Select-Object -Last 10",
			CheckClock: "w32tm /query /status", SetClock: "w32tm /resync",
		}
	}
	return Table{
		Manager: "systemd", Unit: "usher.service",
		Start: "systemctl start usher", Enable: "systemctl enable usher",
		Log: "journalctl -u usher", LogTail: "journalctl -u usher -n 50",
		Sudo: "sudo ", Privileged: "sudo", Superuser: "root",
		SetEnvF: "%s=%s ", Apostrophe: `'\''`,
		ProcessF: "systemctl status usher and ps -o stat,wchan %d", DiskF: "findmnt -T %s, dmesg",
		Ports: "ss -ltnp", Memory: "ps aux --sort=-rss | head",
		CheckClock: "chronyc tracking or timedatectl timesync-status", SetClock: "chronyc makestep or timedatectl",
	}
}

// MissingZone says what to do if a machine lacks the file of a time zone.
const MissingZone = "install the package tzdata, and tzdata-legacy for old names such as US/Eastern; or use a name such as America/New_York"
