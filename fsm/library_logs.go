package fsm

const (
	// LogLibrary is the name of the library in which nodes archive their logs.
	LogLibrary = "usher-logs"
	// ModeLogs is the mode of that library, and of no other. Nodes publish its files, which have no past versions.
	ModeLogs = "logs"
)

// ArchivedLogs returns the library of archived logs, or nil. It outlives the setting log.archive.
func (v View) ArchivedLogs() *Library {
	if l := v.Library(LogLibrary); l != nil && l.Mode == ModeLogs {
		return l
	}
	return nil
}

// AddLogLibrary creates the library of archived logs.
type AddLogLibrary struct{}

func (*AddLogLibrary) kind() Kind                     { return KindAddLogLibrary }
func (*AddLogLibrary) auditSummary() (string, string) { return LogLibrary, "" }

func (*AddLogLibrary) apply(t *tx) *Error {
	if get[*Library](t.txn, tableLibraries, LogLibrary) != nil || count(t.txn, tableLibraries) >= MaxLibraries {
		return refuse(CodeState, "library %s already exists, or there are too many libraries", LogLibrary)
	}
	t.put(tableLibraries, &Library{Meta: t.fresh(), Name: LogLibrary, Mode: ModeLogs, Copies: 2, Least: 1, By: t.actor.String(), At: t.now})
	return nil
}

// putOnlyVersion writes a file without past versions. A deleted file leaves no row.
func (t *tx) putOnlyVersion(l *Library, row *File, v Version) {
	if !v.Deleted {
		row.Packed = packVersions([]Version{v})
		t.put(tableFiles, row)
		return
	}
	t.del(tableFiles, get[*File](t.txn, tableFiles, fileKey(l.ID(), row.Path)))
	l.Rows, l.Cleaned = l.Files, t.rev
}
