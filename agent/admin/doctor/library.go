package doctor

import (
	"github.com/ushercluster/usher/agent/api"
)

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
		return one(ok(check, "%s is not being replicated: %s", l.Folder, l.Problem).As(api.VerdictFailed, "usher library status "+l.Name+" shows the details"))
	}
	if l.Err != nil {
		return one(ok(check, "%s: %s", l.Folder, oneLine(l.Err)).As(api.VerdictFailed, "check the disk and its mount: findmnt -T "+l.Folder+", dmesg"))
	}
	var out []api.Line
	if l.Closed != "" {
		out = append(out, ok(check+", readers", "engines that do not run as the agent's user cannot read %s", l.Closed).As(api.VerdictWarning,
			"move libraries to a folder that engines can read (docs/libraries.md, Folders); ignore this if all engines run as the "+
				"agent's user"))
	}
	space := ok(check+", room", "%s free of %s at %s", bytesText(l.Free), bytesText(l.Total), l.Folder)
	frees := "free up space or grow the file system"
	if l.Past > 0 {
		frees += "; usher library clean " + l.Name + " deletes previous versions, which use up to " + bytesText(l.Past)
	}
	space = withVerdict(space, l.Free < DiskFailed, l.Free < DiskWarning || l.Free < l.Total/100*diskWarningPercent, frees)
	if space.Verdict != api.VerdictOK {
		out = append(out, space)
	}
	if used := api.QuotaUsed(l.Bytes, l.Quota); used >= api.QuotaWarning {
		quota := ok(check+", quota", "%d%% in use: %s of %s", used, bytesText(uint64(l.Bytes)), bytesText(uint64(l.Quota))) //nolint:gosec // not negative
		out = append(out, withVerdict(quota, used >= api.QuotaUrgent, true, "delete files, or raise the quota: usher library set "+l.Name+" --quota SIZE; previous versions do not count toward it"))
	}
	left := uint64(max(l.Quota-l.Bytes, 0)) //nolint:gosec // not negative
	if l.SharesDataDisk && (l.Quota == 0 || left > l.Free) {
		seen := "has no quota"
		if l.Quota > 0 {
			seen = "may grow by " + bytesText(left) + ", and " + bytesText(l.Free) + " are free"
		}
		out = append(out, ok(check+", disk", "%s is on the same disk as the data directory and %s: it could fill the disk and leave no space for the Raft log", l.Folder, seen).As(
			api.VerdictWarning, "set a quota that fits (usher library set "+l.Name+" --quota SIZE), or move the library to a separate disk"))
	}
	if len(out) > 0 {
		return out
	}
	return one(ok(check, "%s, %s free", l.Folder, bytesText(l.Free)))
}
