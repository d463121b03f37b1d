package doctor

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/dustin/go-humanize"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/hint"
)

// whileStalling replaces the result of a measurement that includes the agent's own stalls.
const whileStalling = "cannot be measured while this agent stalls"

func zones(f Facts) []api.Line {
	if len(f.MissingZones) == 0 {
		return nil
	}
	return one(ok("time zones", "this machine lacks %s, so the programs of tasks with that zone may run in UTC",
		strings.Join(f.MissingZones, ", ")).As(api.VerdictWarning, hint.MissingZone))
}

func crashes(f Facts) []api.Line {
	if !f.CrashesShowSecrets {
		return nil
	}
	return one(ok("core dumps", "kernel.core_pattern names a socket, so LimitCORE=1 does not keep the secrets of a crashed app out of the journal").
		As(api.VerdictWarning, "set kernel.core_pattern to a file name or a pipe; see "+secretsPage).With(api.Action{Page: secretsPage}))
}

func disk(f Facts) []api.Line {
	const check = "disk space"
	d := f.Disk
	switch {
	case d == nil:
		return f.unknown(check)
	case f.SelfStalls && errors.Is(d.Err, context.DeadlineExceeded):
		return one(skipped(check, whileStalling))
	case d.Err != nil:
		return one(ok(check, "%s: %s", d.Path, oneLine(d.Err)).As(api.VerdictFailed, checkDisk(d.Path)))
	}
	percent := uint64(100)
	if d.Total > 0 {
		percent = d.Free / max(d.Total/100, 1)
	}
	l := ok(check, "%s free of %s (%d %%) at %s", humanize.IBytes(d.Free), humanize.IBytes(d.Total), percent, d.Path)
	var largest Library
	for _, library := range f.Libraries {
		if library.SharesDataDisk && library.Past > largest.Past {
			largest = library
		}
	}
	return one(withVerdict(l, d.Free < DiskFailed, d.Free < DiskWarning || percent < diskWarningPercent,
		"free up space or grow the file system: the agent exits if it cannot write its Raft log"+largest.cleanAdvice()))
}

func checkDisk(path string) string {
	return fmt.Sprintf("check the disk and its mount: "+hint.Local().DiskF, path)
}

func syncTime(f Facts) []api.Line {
	const check = "disk latency"
	s := f.Sync
	switch {
	case s == nil:
		return f.unknown(check)
	case f.SelfStalls && (errors.Is(s.Err, context.DeadlineExceeded) || s.Median > SyncWarning):
		return one(skipped(check, whileStalling))
	case s.Err != nil:
		return one(ok(check, "%s: %s", s.Path, oneLine(s.Err)).As(api.VerdictFailed, checkDisk(s.Path)))
	}
	l := ok(check, "syncing a 4 KiB write takes %s (median of %d, worst %s)", durationText(s.Median), s.Writes, durationText(s.Worst))
	return one(withVerdict(l, s.Median > SyncFailed, s.Median > SyncWarning,
		"move the data directory to a faster or less busy disk: every change to the cluster waits for this disk"))
}

func files(f Facts) []api.Line {
	const check = "file descriptors"
	n := f.Files
	switch {
	case n == nil:
		return f.unknown(check)
	case n.Err != nil:
		return one(skipped(check, oneLine(n.Err)))
	}
	const next = "set LimitNOFILE=262144 (systemctl edit usher), or raise ulimit -n before starting: each user connection needs one " +
		"descriptor, plus one for the engine connection"
	if n.Open < 0 {
		return one(withVerdict(ok(check, "limit %d", n.Limit), n.Limit < filesFailed, n.Limit < FilesWarning, next))
	}
	full := uint64(n.Open) > n.Limit/100*filesFullness //nolint:gosec // not negative, see above
	l := ok(check, "%d of %d in use", n.Open, n.Limit)
	return one(withVerdict(l, n.Limit < filesFailed || full, n.Limit < FilesWarning, next))
}

func memory(f Facts) []api.Line {
	const check = "memory"
	m := f.Memory
	switch {
	case m == nil:
		return f.unknown(check)
	case m.Err != nil:
		return one(skipped(check, oneLine(m.Err)))
	}
	own := ""
	if m.Own > 0 {
		own = "; the agent uses " + humanize.IBytes(m.Own)
	}
	l := ok(check, "%s free of %s%s", humanize.IBytes(m.Free), humanize.IBytes(m.Total), own)
	return one(withVerdict(l, m.Free < memoryFailed, m.Free < memoryWarning || m.Free < m.Total/100*memoryWarningPercent,
		"find out what is using memory: "+hint.Local().Memory+"; drain the node if its engines need more"))
}

// JudgeUnit returns the report line for the service. u is nil without a service manager. running is true if an agent
// responds.
func JudgeUnit(u *Unit, running bool) api.Line {
	const check = "service"
	h := hint.Local()
	switch {
	case u == nil:
		return skipped(check, "this machine does not run systemd")
	case u.Err != nil:
		return skipped(check, oneLine(u.Err))
	case u.Load != "loaded":
		return skipped(check, h.Manager+" has no "+h.Unit)
	}
	l := ok(check, "%s is %s and %s", h.Unit, u.Active, orWord(u.File, "not installed"))
	switch {
	case u.Active == "failed":
		l.Seen += " (" + u.Result + ")"
		return l.As(api.VerdictFailed, h.LogTail+" shows the reason; correct it, then "+h.Start)
	case u.Active != "active" && running:
		return l.As(api.VerdictWarning, "the running agent was not started by "+h.Manager+": stop it, then run "+h.Start)
	case u.Active != "active":
		return l.As(api.VerdictFailed, h.Start)
	case !strings.HasPrefix(u.File, "enabled"):
		return l.As(api.VerdictWarning, "run "+h.Enable+" so that the agent starts after a reboot")
	case u.Restarts >= manyRestarts:
		l.Seen += ", and was restarted " + plural(u.Restarts, "time")
		return l.As(api.VerdictWarning, "run "+h.Log+" to see why the agent exited")
	}
	return l
}

func orWord(s, other string) string {
	if s == "" {
		return other
	}
	return s
}

// libraries returns one report line for each healthy library and one for each problem of the others.
func libraries(f Facts) []api.Line {
	var out []api.Line
	for _, l := range f.Libraries {
		out = append(out, l.judge()...)
	}
	return out
}

func (l Library) judge() []api.Line {
	check := "library " + l.Name
	if l.Problem != "" {
		return one(ok(check, "%s is not being replicated: %s", l.Folder, l.Problem).As(api.VerdictFailed,
			"usher library status "+l.Name+" shows the details"))
	}
	if l.Err != nil {
		return one(ok(check, "%s: %s", l.Folder, oneLine(l.Err)).As(api.VerdictFailed, checkDisk(l.Folder)))
	}
	var out []api.Line
	setQuota := api.Action{Command: "library set", Name: l.Name}
	if l.Closed != "" {
		out = append(out,
			ok(check+", readers", "engines that do not run as the agent's user cannot read %s", l.Closed).As(api.VerdictWarning,
				"move libraries to a folder that engines can read ("+foldersPage+", or "+
					"docs/reference/install.md#containers); ignore this if "+
					"all engines run as the agent's user").With(api.Action{Page: foldersPage}))
	}
	if space := l.room(); space.Verdict != api.VerdictOK {
		out = append(out, space)
	}
	if used := api.QuotaUsed(l.Bytes, l.Quota); used >= api.QuotaWarning {
		quota := ok(check+", quota", "%d%% in use: %s of %s", used, humanize.IBytes(uint64(l.Bytes)), humanize.IBytes(uint64(l.Quota))) //nolint:gosec // not negative
		out = append(out,
			withVerdict(quota, used >= api.QuotaUrgent, true,
				"delete files, or raise the quota: usher library set "+l.Name+" --quota SIZE; previous versions do not count toward it").With(setQuota))
	}
	left := uint64(max(l.Quota-l.Bytes, 0)) //nolint:gosec // not negative
	if l.SharesDataDisk && (l.Quota == 0 || left > l.Free) {
		seen := "has no quota"
		if l.Quota > 0 {
			seen = "may grow by " + humanize.IBytes(left) + ", and " + humanize.IBytes(l.Free) + " are free"
		}
		out = append(out, ok(check+", disk", "%s is on the same disk as the data directory and %s: it could fill the disk and leave no "+
			"space for the Raft log", l.Folder, seen).As(
			api.VerdictWarning,
			"set a quota that fits (usher library set "+l.Name+" --quota SIZE), or move the library to a separate disk").With(setQuota))
	}
	if len(out) > 0 {
		return out
	}
	return one(ok(check, "%s, %s free", l.Folder, humanize.IBytes(l.Free)))
}

// room returns the report line on the free space in a library's folder.
func (l Library) room() api.Line {
	space := ok("library "+l.Name+", room", "%s free of %s at %s", humanize.IBytes(l.Free), humanize.IBytes(l.Total), l.Folder)
	space = withVerdict(space, l.Free < DiskFailed, l.IsLow(), "free up space or grow the file system"+l.cleanAdvice())
	if l.Past > 0 {
		return space.With(api.Action{Command: "library clean", Name: l.Name})
	}
	return space
}

// IsLow reports whether the library's disk has so little free space that it deserves a warning.
func (l Library) IsLow() bool { return l.Free < DiskWarning || l.Free < l.Total/100*diskWarningPercent }

// cleanAdvice says how much space the library's past versions use, or returns "" if they use none.
func (l Library) cleanAdvice() string {
	if l.Past == 0 {
		return ""
	}
	return "; usher library clean " + l.Name + " deletes previous versions, which use up to " + humanize.IBytes(l.Past)
}
