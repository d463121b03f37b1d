package fsm

import (
	"testing"
	"time"
)

func (r *recorder) homes() {
	r.ok(&CreateJoinToken{ID: "homes", Hash: make([]byte, 32), Uses: 1, Expires: StampOf(r.now.Add(time.Hour))},
		&AdmitNode{TokenID: "homes", Node: with(node(20), func(n *Node) { n.FeatureLevel = levelHomes })})
	if all := r.f.View().Libraries(); len(all) == MaxLibraries {
		r.ok(&RemoveLibrary{Name: all[MaxLibraries/2].Name})
	}
	spec := PutLibrary{Name: "homes", Mode: ModeFolder, Copies: 1, Least: 1, Ignore: []string{"*.tmp", "cache/*"}}
	r.no(&PutOneWriterLibrary{PutLibrary{Name: "homes", Copies: 1, Least: 1}, []string{"*.db"}})
	for _, bad := range []string{"", "/srv/*.db", `shop\*.db`, "*.db ", "*.TMP"} {
		r.no(&PutOneWriterLibrary{spec, []string{bad}})
	}
	r.ok(&PutOneWriterLibrary{spec, []string{"*.db", "*.Shared", "all/*"}})
	l, a, b := r.f.View().Library("homes").ID(), r.f.View().Nodes()[0].ID, r.f.View().Nodes()[1].ID
	atA, atB := HomeRequest{Node: a, Library: l, Document: "shop"}, HomeRequest{Node: b, Library: l, Document: "SHOP"}
	r.no(&ClaimHome{atA})
	r.ok(&ReportCarrier{Node: a, Library: l, Disk: []byte("the disk of home"), Folder: "/a"},
		&ReportCarrier{Node: b, Library: l, Disk: []byte("the disk of next"), Folder: "/b"})
	serial := byte(0)
	staged := func(by HomeRequest, path string) *PublishFound {
		serial++
		p := Publication{ID: PublicationID{45, serial}, Files: 1, Disks: r.disks(l)}
		r.ok(&StageFiles{Node: by.Node, Publication: p.ID, Library: l, Changes: []FileChange{put(path, 1)}})
		return &PublishFound{Node: by.Node, Library: l, Publication: p}
	}
	r.ok(staged(atA, "eu/Sales.qvw"))
	for file, want := range map[string]string{
		"eu/sales.QVW.shared": "eu/sales.QVW", "shop/a/b.v2.db": "shop", "shop.db": "shop", ".db": ".db",
		"eu/Sales.qvw": "", "cache/a.db": "", "all/.usher-directory": "",
	} {
		if got := r.f.View().DocumentOf(l, file); got != want {
			r.t.Errorf("DocumentOf(%s) = %q, want %q", file, got, want)
		}
	}

	early := staged(atA, "shop.db")
	r.no(early)
	atA.Fence = r.ok(&ClaimHome{atA}).Revision
	r.no(&ClaimHome{atB}, early, staged(atB, "shop.db"), &PublishFiles{"homes", early.Publication})
	closed := r.ok(staged(atA, "shop.db")).Revision
	for range 5 {
		r.ok(&PublishOpen{*staged(atA, "shop.db"), []string{"shop.db"}})
	}
	if all := r.f.View().File(l, "shop.db").Versions(); len(all) != 4 || !all[0].Open || all[3].Revision != closed {
		r.t.Errorf("Versions() = %+v, want four, with the last closed version kept", all)
	}

	delayed := &ReleaseHome{atA}
	atA.Fence = r.ok(&ClaimHome{atA}).Revision
	atB.Fence = atA.Fence
	r.no(delayed, &ClaimHome{atB}, &ReleaseHome{atB}, &HandOverHome{atB, a}, &LoseHomes{b, l})
	r.ok(&HandOverHome{atA, b}, &LoseHomes{b, l})
	if h := r.f.View().Home(l, "shop"); !h.IsAt(a) || h.Next != "" {
		r.t.Errorf("Home() after the next home was lost = %+v, want the old home and no next one", h)
	}
	r.ok(&HandOverHome{atA, b}, &ReleaseHome{atA})
	r.ok(staged(atB, "shop.db"))
	late := staged(atB, "shop.db")
	atA.Fence = r.ok(&LoseHomes{b, l}).Revision
	r.no(late, &PublishOpen{*late, []string{"shop.db"}})
	r.ok(&ClaimHome{atA})
	if got := r.f.View().OneWriter(l).Takeovers; len(got) != 1 || got[0].From != r.f.View().Node(b).Name {
		r.t.Errorf("Takeovers = %+v, want one from the lost node", got)
	}
	if r.ok(&spec); len(r.f.View().Homes()) > 0 {
		r.t.Error("Homes() is not empty after the one-writer patterns were removed, want no homes")
	}
	atA.Fence = 0
	r.ok(&PutOneWriterLibrary{spec, []string{"*.db"}}, &ClaimHome{atA})
}

func FuzzOneWriterPattern(f *testing.F) {
	f.Add("a/[1]/Ä.db")
	f.Fuzz(func(t *testing.T, path string) {
		if checkPath(path) == nil && (!matchesAny([]string{"*" + path}, "x/y/"+path) || matchesAny([]string{path + "?"}, path)) {
			t.Errorf("%q is not matched literally", path)
		}
	})
}

// pausedHome uploads a file whose home is paused, which the state accepts only from level 12.
func (r *recorder) pausedHome(raised bool) {
	l := r.f.View().Library("whole").ID()
	at := HomeRequest{Node: r.f.View().Carriers(l)[0].Node, Library: l, Document: "paused"}
	r.ok(&PutOneWriterLibrary{PutLibrary{Name: "whole", Mode: ModeFolder, Copies: 1, Least: 1}, []string{"paused/*"}})
	upload := &PublishFiles{"whole", Publication{ID: PublicationID{113}, Files: 1, Disks: r.disks(l)}}
	r.ok(&StageFiles{Node: at.Node, Publication: upload.ID, Library: l, Changes: []FileChange{put("paused/a", 1)}})
	at.Fence = r.ok(&ClaimHome{at}).Revision
	r.no(upload)
	if r.ok(&HandOverHome{at, at.Node}); raised {
		r.ok(upload)
	} else {
		r.no(upload)
		r.ok(&UnstageFiles{Node: at.Node, Publication: upload.ID})
	}
	r.ok(&PutLibrary{Name: "whole", Mode: ModeFolder, Copies: 1, Least: 1})
}
