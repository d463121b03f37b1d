package yamlfile

import (
	"fmt"
	"runtime"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
)

// allocated returns the bytes that f allocates. No other test may run meanwhile.
func allocated(f func()) uint64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc
}

func TestFilesThatWouldExhaustMemoryAreRejectedWithFewAllocations(t *testing.T) {
	testtier.SkipUnderRace(t, "counts allocations")
	const limit = 64 << 20
	large := strings.Repeat("A", 1<<20)
	var chain strings.Builder
	for i := range 100 {
		fmt.Fprintf(&chain, "k%d: &k%[1]d [*k%d]\n", i+1, i)
	}
	for _, tt := range []struct{ name, file, want string }{
		{"a cycle in a long file", "tasks: &a {k: *a}\n#" + strings.Repeat(large, 5), "line 1: the alias *a refers to a value that contains it"},
		{"a merge of itself", "a: &a {<<: *a}", "refers to a value that contains it"},
		{"a long list", "[" + strings.Repeat("a,", 2<<20) + "]", "more than 100000 keys"},
		{"a long list of lines", strings.Repeat("-\n", 2<<20), "more than 100000 keys"},
		{"a long list with Unicode line breaks", strings.Repeat("-\u0085", 1<<20), "more than 100000 keys"},
		{"many comments", strings.Repeat("#\n\n", 1<<20), "more than 100000 keys"},
		{"deep lists", strings.Repeat("[", 5000) + strings.Repeat("]", 5000), "nested more than 32 levels"},
		{"depth from aliases", "k0: &k0 a\n" + chain.String(), "nested more than 32 levels"},
		{"aliases of a long text", "- &a " + large + strings.Repeat("\n- *a", 10_000), "expand to too much data"},
		{"aliases of long binary data", "- &a !!binary " + large + strings.Repeat("\n- *a", 10_000), "expand to too much data"},
		{"a long prefix of tags", "\r%TAG !a! " + large + "\n---" + strings.Repeat("\n- !a!b c", 10_000), "%TAG is not supported"},
		{"a long key", "? " + large + "\n: b", "longer than 4096 bytes"},
		{"a mistake after many lines", strings.Repeat("\n", 4<<20) + "a: b: c", "line 4194305: mapping values are not allowed"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var err error
			cost := allocated(func() { _, err = decode(t, tt.file) })
			if !strings.Contains(said(err), tt.want) || cost > limit {
				t.Errorf("reading it allocated %d MiB and returned %.200q, want at most %d MiB and %q",
					cost>>20, said(err), limit>>20, tt.want)
			}
		})
	}
}

func TestExportOfManyTasksWithSharedDefaultsIsAccepted(t *testing.T) {
	var file strings.Builder
	file.WriteString("t: &d {a: 1, b: 2, c: 3, d: 4, e: 5, f: 6, g: 7, h: 8}\n")
	for i := range 10_000 {
		fmt.Fprintf(&file, "t%d:\n  <<: *d\n  labels: [a, b, c, d, e, f, g, h]\n", i)
	}
	n, err := ReadExport([]byte(file.String()))
	testkit.OK(t, err)
	if fields, _ := Pairs(n.Content[len(n.Content)-1]); len(fields) != 9 {
		t.Errorf("the last task has %d fields, want its own and eight merged ones", len(fields))
	}
}

func TestSizeAcceptsUnitsAndStaysExact(t *testing.T) {
	for text, want := range map[string]Size{
		"10GiB": 10 << 30, "1 MB": 1e6, "9007199254740993": 9007199254740993, "0x1B": 27, "1.000": -1, "big": -1,
	} {
		var got Size
		if err := got.UnmarshalText([]byte(text)); err != nil {
			got = -1
		}
		if got != want {
			t.Errorf("the size %q is %d, want %d (-1 is an error)", text, got, want)
		}
	}
}

// measure returns the extent of a tree without following its aliases.
func measure(n *yaml.Node) extent {
	size := extent{1, len(n.Value), 1}
	for _, child := range n.Content {
		below := measure(child)
		size = extent{size.nodes + below.nodes, size.bytes + below.bytes, max(size.depth, below.depth+1)}
	}
	return size
}

// FuzzCost checks that countEntries bounds what the parser builds, and that the limits hold for what Read returns. It repeats a part
// of the input, because a cost that grows too fast shows only in long files.
func FuzzCost(f *testing.F) {
	f.Add("a: &a [b]\nc: [", "*a,", "]", uint16(100))
	f.Add("", "- ", "a", uint16(40))
	f.Add("{", "a,", "}", uint16(9))
	f.Add("&a {", "<<: {? ", "*a", uint16(3))
	f.Add("%YAML 1.1\n---\n", "? - !!binary AAAA\n# c\n", "...\n", uint16(2))
	f.Fuzz(func(t *testing.T, head, part, tail string, times uint16) {
		text := head + strings.Repeat(part, min(int(times), 1<<16/(len(part)+1))) + tail
		var root *yaml.Node
		if cost, limit := allocated(func() { root, _ = Read([]byte(text)) }), uint64(4<<20+len(text)*40<<10); cost > limit {
			t.Errorf("Read allocated %d bytes for a file of %d, want at most %d", cost, len(text), limit)
		}
		if root == nil {
			return
		}
		if size := measure(root); size.depth > maxDepth || size.nodes > len(text)+maxAliasedNodes {
			t.Errorf("Read returned a tree of %+v for a file of %d bytes, want one within the limits", size, len(text))
		}
		var raw yaml.Node
		// Skip UTF-16, because countEntries expects text that has been decoded.
		if err := yaml.Unmarshal([]byte(text), &raw); err == nil && !strings.Contains(text, "\x00") {
			if nodes, limit := measure(&raw).nodes, 2*countEntries(text)+2; nodes > limit {
				t.Errorf("the parser built %d nodes, want at most %d", nodes, limit)
			}
		}
	})
}
