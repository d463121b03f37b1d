package history

import "testing"

func put(paths, value string, rev uint64) Op {
	return Op{Kind: Put, Node: "n1", Key: paths, Value: value, Revision: rev, Outcome: OK}
}

func deleted(paths string, rev uint64) Op {
	return Op{Kind: Delete, Node: "n1", Key: paths, Revision: rev, Outcome: OK}
}

// got returns a read through the API.
func got(path, value string, rev uint64) Op {
	return Op{Kind: FileRead, Node: "n1", Key: path, Value: value, Revision: rev, Outcome: OK}
}

// found returns a read from a node's folder.
func found(path, value string) Op {
	return Op{Kind: FolderRead, Node: "n1", Key: path, Value: value, Outcome: OK}
}

// goodFiles returns a valid history of a file that is replaced, one that is deleted, and two that are published together.
func goodFiles() []Op {
	return []Op{
		put("one", "1", 20).at(0, 5), put("one", "2", 22).at(10, 15),
		put("gone", "3", 24).at(0, 5), deleted("gone", 26).at(10, 15),
		put("x y", "4", 28).at(0, 5), put("x y", "5", 30).at(10, 15),
		got("one", "1", 20).at(6, 8), got("gone", "", 0).at(16, 17), got("x", "5", 30).at(12, 13), got("y", "5", 30).at(16, 17),
		found("one", "1").at(6, 7), found("one", "2").at(20, 21), found("gone", "3").at(6, 7), found("gone", "").at(20, 21),
	}
}

// folder returns a node's final folder after goodFiles.
func folder() map[string]Setting {
	return map[string]Setting{"one": {"2", 22}, "gone": {"", 26}, "x": {"5", 30}, "y": {"5", 30}}
}

// Each case changes the good run, and states the verdict that must result.
func TestFileChecksCatchLostStaleAndTornFiles(t *testing.T) {
	ends := func(path, value string, rev uint64) func(*Input) {
		return func(in *Input) { in.Nodes[1].Files[path] = Setting{value, rev} }
	}
	for _, tc := range []struct {
		name    string
		verdict string
		add     []Op
		change  func(*Input)
		losses  []Loss
		why     string // expected in the evidence; empty if the check passes
	}{
		// Acknowledged versions must not be lost.
		{name: "a folder ends with an older version", verdict: VerdictFiles, change: ends("one", "1", 22), why: `n2 ended with "1"`},
		{name: "a folder ends without the file", verdict: VerdictFiles, change: ends("one", "", 22), why: `n2 ended with ""`},
		{name: "a folder ends with what nobody published", verdict: VerdictFiles,
			change: ends("one", "torn", 22), why: `n2 ended with "torn"`},
		{name: "a folder ends with a file of nobody", verdict: VerdictFiles,
			change: ends("new", "9", 40), why: "nobody published that file"},
		{name: "a folder ends with a file that was refused", verdict: VerdictFiles,
			add: []Op{put("new", "9", 0).how(Refused, "").at(20, 21)}, change: ends("new", "9", 40), why: "nobody published that file"},
		{name: "the end is of unknown outcome", verdict: VerdictFiles,
			add: []Op{put("one", "9", 0).how(Unknown, "").at(20, 21)}, change: ends("one", "9", 40)},
		{name: "deleted by an unknown outcome", verdict: VerdictFiles,
			add: []Op{deleted("one", 0).how(Unknown, "").at(20, 21)}, change: ends("one", "", 40)},
		{name: "of unknown outcome, and replaced", verdict: VerdictFiles,
			add: []Op{put("one", "9", 0).how(Unknown, "").at(6, 7)}, change: ends("one", "9", 22), why: `n2 ended with "9"`},
		{name: "a first version of unknown outcome", verdict: VerdictFiles, add: []Op{put("new", "9", 0).how(Unknown, "").at(6, 7)}},
		{name: "no node has a folder", verdict: VerdictFiles,
			change: func(in *Input) { in.Nodes[0].Files, in.Nodes[1].Files = nil, nil }, why: "nothing to check"},
		{name: "a read misses the file", verdict: VerdictFiles, add: []Op{got("one", "", 0).at(16, 17)}, why: "then file read one"},
		{name: "a read misses a file that is being deleted", verdict: VerdictFiles,
			add: []Op{got("one", "", 0).at(16, 18), deleted("one", 0).how(Unknown, "").at(17, 21)}},
		{name: "a read misses a file that is deleted later", verdict: VerdictFiles,
			add: []Op{got("one", "", 0).at(16, 18), deleted("one", 0).how(Unknown, "").at(19, 21)}, why: "then file read one"},

		// Replaced or deleted versions must not return.
		{name: "a folder ends with a deleted file", verdict: VerdictReturned, change: ends("gone", "3", 26), why: `n2 ended with "3"`},
		{name: "published again by an unknown outcome", verdict: VerdictReturned,
			add: []Op{put("gone", "9", 0).how(Unknown, "").at(20, 21)}, change: ends("gone", "9", 40)},
		{name: "a read shows a deleted file", verdict: VerdictReturned,
			add: []Op{got("gone", "3", 24).at(16, 17)}, why: "then file read gone=3"},
		{name: "a read shows a file that is being deleted", verdict: VerdictReturned, add: []Op{got("gone", "3", 24).at(14, 17)}},
		{name: "a read shows an older version", verdict: VerdictReturned,
			add: []Op{got("one", "1", 20).at(16, 17)}, why: "then file read one=1"},
		{name: "a deleted file returns to a folder", verdict: VerdictReturned,
			add: []Op{found("gone", "3").at(30, 31)}, why: "it came back: folder read gone at n1"},
		{name: "it returns after a kill", verdict: VerdictReturned,
			add: []Op{found("gone", "3").at(30, 31)}, losses: []Loss{killed("n1", 22, 25)}, why: "it came back"},
		{name: "it returns with a power cut", verdict: VerdictReturned,
			add: []Op{found("gone", "3").at(30, 31)}, losses: []Loss{lost("n1", LossPower, 22, 25)}},
		{name: "it returns during a power cut", verdict: VerdictReturned,
			add: []Op{found("gone", "3").at(23, 24)}, losses: []Loss{lost("n1", LossPower, 22, 25)}},
		{name: "another node's power was cut", verdict: VerdictReturned,
			add: []Op{found("gone", "3").at(30, 31)}, losses: []Loss{lost("n2", LossPower, 22, 25)}, why: "it came back"},
		{name: "an older version returns to a folder", verdict: VerdictReturned,
			add: []Op{found("one", "1").at(30, 31)}, why: "it came back: folder read one=2"},
		{name: "another node's folder is behind", verdict: VerdictReturned, add: []Op{found("one", "1").at(30, 31).on("n2")}},

		// Files that were published together must change together.
		{name: "half a publication is read", verdict: VerdictTogether,
			add: []Op{put("x y", "9", 0).how(Unknown, "").at(20, 40), got("x", "9", 34).at(21, 22), got("y", "5", 30).at(23, 24)}, why: "then file read y=5"},
		{name: "the other half is missing", verdict: VerdictTogether,
			add: []Op{put("x y", "9", 0).how(Unknown, "").at(20, 40), got("x", "9", 34).at(21, 22), got("y", "", 0).at(23, 24)}, why: "then file read y at"},
		{name: "both are read at the same time", verdict: VerdictTogether,
			add: []Op{put("x y", "9", 0).how(Unknown, "").at(20, 40), got("x", "9", 34).at(21, 24), got("y", "5", 30).at(23, 25)}},
		{name: "a folder ends with half a publication", verdict: VerdictTogether,
			add: []Op{put("x y", "9", 0).how(Unknown, "").at(20, 40)}, change: ends("x", "9", 34), why: "always published together"},
		{name: "a folder ends with half a deletion", verdict: VerdictTogether,
			add: []Op{deleted("x y", 0).how(Unknown, "").at(20, 40)}, change: ends("x", "", 34), why: "always published together"},
		{name: "one of them was also published alone", verdict: VerdictTogether,
			add: []Op{put("x", "9", 34).at(20, 40)}, change: ends("x", "9", 34), why: "nothing to check"},

		// Readers must see only complete, published contents.
		{name: "a torn file in a folder", verdict: VerdictWhole,
			add: []Op{found("one", "torn").at(30, 31)}, why: "nobody published what this shows"},
		{name: "a torn file from the API", verdict: VerdictWhole,
			add: []Op{got("one", "torn", 22).at(30, 31)}, why: "nobody published what this shows"},
		{name: "bytes of a publication that was refused", verdict: VerdictWhole,
			add: []Op{put("one", "9", 0).how(Refused, "").at(20, 21), found("one", "9").at(30, 31)}, why: "what was refused is there"},
		{name: "bytes of a publication that is under way", verdict: VerdictWhole,
			add: []Op{put("one", "9", 0).how(Unknown, "").at(20, 40), found("one", "9").at(30, 31)}},
		{name: "bytes that nobody has published yet", verdict: VerdictWhole,
			add: []Op{put("one", "9", 34).at(35, 40), found("one", "9").at(30, 31)}, why: "the future"},
		{name: "bytes of another file", verdict: VerdictWhole, add: []Op{found("one", "3").at(30, 31)}, why: "another file's bytes"},
		{name: "bytes of another revision", verdict: VerdictWhole, add: []Op{got("one", "1", 22).at(30, 31)}, why: "another revision"},
		{name: "a read that failed", verdict: VerdictWhole, add: []Op{got("one", "torn", 0).how(Unknown, "").at(30, 31)}},
	} {
		t.Run(tc.verdict+"/"+tc.name, func(t *testing.T) {
			ops, in := good()
			if tc.change != nil {
				tc.change(&in)
			}
			in.Losses = append(in.Losses, tc.losses...)
			expect(t, find(t, Judge(append(ops, tc.add...), in), tc.verdict), tc.why, 0)
		})
	}
}
