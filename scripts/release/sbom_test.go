package main

import (
	"encoding/json"
	"runtime/debug"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func built(name, sum, commit string, deps ...*debug.Module) binary {
	return binary{name: name, sum: sum, info: &debug.BuildInfo{
		GoVersion: "go1.26.8", Main: debug.Module{Path: "example.org/Usher", Version: "v1.0.0"}, Deps: deps,
		Settings: []debug.BuildSetting{{Key: "vcs.revision", Value: commit}, {Key: "vcs.time", Value: "2026-12-19T18:00:00Z"}},
	}}
}

func TestSBOMListsEachBinarysModulesReproducibly(t *testing.T) {
	raft := &debug.Module{Path: "example.org/raft", Version: "v1.7.3+incompatible", Sum: "h1:abc="}
	ole := &debug.Module{Path: "example.org/ole", Version: "v1.2.6", Sum: "h1:def="}
	linked := []module{{Path: ole.Path, Version: ole.Version, license: "MIT"}, {Path: raft.Path, Version: raft.Version, license: "MPL-2.0"}}
	one, two := built("usher-linux-amd64", "01", "c1", raft), built("usher-windows-amd64.exe", "02", "c1", ole, raft)

	first, err := bill([]binary{one, two}, linked, "Apache-2.0")
	testkit.OK(t, err)
	again, err := bill([]binary{two, one}, linked, "Apache-2.0")
	testkit.OK(t, err)
	if diff := cmp.Diff(string(first), string(again)); diff != "" {
		t.Errorf("the SBOM depends on the order of the binaries (-first +again):\n%s", diff)
	}
	var got bom
	testkit.OK(t, json.Unmarshal(first, &got))
	const std, usher = "pkg:golang/stdlib@1.26.8", "pkg:golang/example.org/usher@v1.0.0"
	const oleRef, raftRef = "pkg:golang/example.org/ole@v1.2.6", "pkg:golang/example.org/raft@v1.7.3%2Bincompatible"
	want := []dependency{
		{Ref: usher, On: []string{"file:usher-linux-amd64", "file:usher-windows-amd64.exe"}},
		{Ref: "file:usher-linux-amd64", On: []string{std, raftRef}},
		{Ref: "file:usher-windows-amd64.exe", On: []string{std, oleRef, raftRef}},
	}
	if diff := cmp.Diff(want, got.Dependencies); diff != "" {
		t.Errorf("dependencies (-want +got):\n%s", diff)
	}
	i := slices.IndexFunc(got.Components, func(c component) bool { return c.Ref == raftRef })
	wantRaft := component{
		Type: "library", Ref: raftRef, Name: raft.Path, Version: raft.Version, PURL: raftRef,
		Licenses: []license{{Expression: "MPL-2.0"}}, Properties: []property{{Name: "go.sum", Value: raft.Sum}},
	}
	if len(got.Components) != 5 || i < 0 {
		t.Fatalf("components = %+v, want five, including %s", got.Components, raftRef)
	}
	if diff := cmp.Diff(wantRaft, got.Components[i]); diff != "" {
		t.Errorf("component of a module (-want +got):\n%s", diff)
	}
	other, err := bill([]binary{built("usher-linux-amd64", "03", "c1", raft), two}, linked, "Apache-2.0")
	testkit.OK(t, err)
	var changed bom
	if err := json.Unmarshal(other, &changed); err != nil || changed.Serial == got.Serial {
		t.Errorf("the SBOM of a different binary has serial number %s (%v), want a new one", changed.Serial, err)
	}
}

func TestSBOMRejectsBinariesFromOtherSources(t *testing.T) {
	dep := &debug.Module{Path: "example.org/raft", Version: "v1.7.3"}
	replaced := &debug.Module{Path: "example.org/raft", Version: "v1.7.3", Replace: &debug.Module{Path: "../raft"}}
	linked := []module{{Path: dep.Path, Version: dep.Version, license: "MIT"}}
	tests := []struct {
		name     string
		binaries []binary
		linked   []module
	}{
		{"nothing", nil, linked},
		{"two commits", []binary{built("a", "01", "c1", dep), built("b", "02", "c2", dep)}, linked},
		{"a module that the tree lacks", []binary{built("a", "01", "c1", dep)}, nil},
		{"a replaced module", []binary{built("a", "01", "c1", replaced)}, linked},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			if text, err := bill(tt.binaries, tt.linked, "Apache-2.0"); err == nil {
				t.Errorf("bill() = %s, want an error", text)
			}
		})
	}
}
