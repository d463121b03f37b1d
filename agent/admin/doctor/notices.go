package doctor

import (
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/fsm/peer"
)

// Notices returns the problems that must reach an operator who does not run the checks, and that no other warning covers. Each is
// named after its check. f.Identity, f.Disk, f.Files and f.Memory must be set.
func Notices(f Facts) (out []node.Notice) {
	add := func(about string, l api.Line, critical bool) {
		out = append(out, node.Notice{About: about, Text: l.Check + ": " + l.Seen + "; " + l.Next, Critical: critical})
	}
	spaces := disk(f)
	for _, l := range f.Libraries {
		// Skip a folder that cannot be inspected, because the replica reports that itself, and one on the data disk, which is
		// covered above.
		if l.Err == nil && !l.SharesDataDisk {
			spaces = append(spaces, l.room())
		}
	}
	for _, l := range spaces {
		if l.Verdict != api.VerdictOK {
			add(l.Check, l, false)
		}
		// An exhausted disk gets a second notice with its own ID, because operators often silence the first one for a large disk.
		if l.Verdict == api.VerdictFailed {
			add(l.Check+" exhausted", l, true)
		}
	}
	for _, l := range slices.Concat(files(f), memory(f)) {
		// Report only failures. The warnings of these checks are advice, and would notify operators about every new machine.
		if l.Verdict == api.VerdictFailed {
			add(l.Check, l, false)
		}
	}
	// Skip the first certificate, which is the node's own, because its renewal already has a notice.
	for _, l := range slices.Concat(certificates(f)[1:], backups(f)) {
		if l.Verdict == api.VerdictWarning || l.Verdict == api.VerdictFailed {
			add(l.Check, l, l.Verdict == api.VerdictFailed)
		}
	}
	for _, e := range f.Engines {
		// The notice omits the driver's error, which may quote the engine. Operators can see that error with usher doctor.
		if e.DriverFails && e.Health == peer.Healthy {
			l := ok("engine "+e.Name+", load", "its driver cannot read the load").As(api.VerdictWarning, "usher doctor shows why")
			add(l.Check, l, false)
		}
	}
	for i := range out {
		out[i].About = strings.ReplaceAll(out[i].About, ",", "")
	}
	return out
}

// backups returns a report line for each library that no node backs up.
func backups(f Facts) (out []api.Line) {
	for _, name := range f.WithoutBackup {
		out = append(out, ok("library "+name+", backup", "no node that has a replica backs it up").As(api.VerdictWarning,
			"set snapshot_dir in the configuration of one of them, or leave the library out of the setting snapshot.libraries"))
	}
	return out
}
