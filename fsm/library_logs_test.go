package fsm

func (r *recorder) archivedLogs() {
	if all := r.f.View().Libraries(); len(all) == MaxLibraries {
		r.no(&AddLogLibrary{})
		r.ok(&RemoveLibrary{Name: all[MaxLibraries-1].Name})
	}
	r.ok(&AddLogLibrary{}, &ReadLog{Node: r.f.View().RemovedNodes()[0].ID})
	r.no(&AddLogLibrary{}, &PutLibrary{Name: LogLibrary, Copies: 1, Least: 1},
		&PutLibrary{Name: "other", Mode: ModeLogs, Copies: 1, Least: 1})
	l, n := r.f.View().ArchivedLogs().ID(), r.f.View().Nodes()[0].ID
	r.ok(&ReportCarrier{Node: n, Library: l, Disk: []byte("the disk of logs"), Folder: "/logs"})
	for _, c := range []FileChange{put("a", 1), put("a", 2), put("b", 3), {Path: "b", Deleted: true}} {
		p := Publication{ID: PublicationID{10, 10}, Files: 1, Disks: r.disks(l)}
		r.ok(&StageFiles{Node: n, Publication: p.ID, Library: l, Changes: []FileChange{c}},
			&PublishFound{Node: n, Library: l, Publication: p})
	}
	if v := r.f.View(); len(v.File(l, "a").Versions()) != 1 || v.File(l, "b") != nil || v.ArchivedLogs().Rows != 1 {
		r.t.Errorf("log archive = %+v, want one row and no past versions", v.ArchivedLogs())
	}
}
