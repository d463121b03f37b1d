package fsm

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/scripts/kit/released"
)

var alterations = flag.Int("versions.alterations", 10, "how many altered commands follow each one of the released log")

// Steps of a script other than entries, which are written in hexadecimal. testdata/replay understands the same steps.
const (
	stepHash = "hash" // compare the whole state
	stepFork = "fork" // continue on a copy of the state
	stepBack = "back" // drop the copy and return to the state before the fork
)

// TestEveryReleaseDecidesLikeThisVersion applies the same logs with each release and with this version, as nodes do during an upgrade.
// The logs are the golden logs of the release's levels, mixed with randomly altered commands. All results and
// all states must be equal, except for the texts of rejections.
func TestEveryReleaseDecidesLikeThisVersion(t *testing.T) {
	testtier.E2E(t, "it builds the releases from the Git history")
	for _, release := range released.All() {
		t.Run(release.Name(), func(t *testing.T) {
			binary := buildReplay(t, release)
			a := newAlterer(release.Level)
			_, first := goldenLog(t, 5)
			t.Run("level-5", func(t *testing.T) { compareVersions(t, binary, nil, a.interleaved(t, first)) })
			if release.Level == 5 {
				return
			}
			for level := uint32(6); level <= release.Level; level++ {
				start, log := goldenLog(t, level)
				t.Run(fmt.Sprint("level-", level), func(t *testing.T) { compareVersions(t, binary, start, a.forked(t, log)) })
			}
			// This finds a change to an old command that takes effect from a released level instead of the next one.
			t.Run("old-commands", func(t *testing.T) {
				compareVersions(t, binary, nil, a.interleaved(t, atLevel(t, first, release.Level)))
			})
		})
	}
}

// atLevel returns log with every node reporting the given feature level, so that the cluster starts at that level.
func atLevel(t *testing.T, log [][]byte, level uint32) [][]byte {
	t.Helper()
	var out [][]byte
	for _, entry := range log {
		e, c := firstOfEntry(t, entry)
		switch c := c.(type) {
		case *InitCluster:
			c.Node.FeatureLevel = level
		case *AdmitNode:
			c.Node.FeatureLevel = level
		case *ReportNode:
			c.FeatureLevel = level
		}
		var err error
		if e.Items[0].Command, err = Encode(c); err == nil {
			entry, err = EncodeEntry(e)
		}
		testkit.OK(t, err)
		out = append(out, entry)
	}
	return out
}

// buildReplay builds testdata/replay with the package fsm of a release and returns the path of the binary.
func buildReplay(t *testing.T, release released.Release) string {
	t.Helper()
	source := release.Source(t.Context(), t)
	testkit.OK(t, os.CopyFS(filepath.Join(source, "cmd", "replay"), os.DirFS(filepath.Join("testdata", "replay"))))
	return release.Build(t.Context(), t, source, "./cmd/replay")
}

// compareVersions runs script with the replay binary and with this version. Both begin with the snapshot start, or with
// an empty state if start is nil.
func compareVersions(t *testing.T, binary string, start []byte, script []string) {
	f := New(Options{})
	replay := exec.CommandContext(t.Context(), binary)
	if start != nil {
		path := filepath.Join(t.TempDir(), "snapshot")
		testkit.OK(t, errors.Join(os.WriteFile(path, start, 0o600), f.Restore(bytes.NewReader(start))))
		replay.Args = append(replay.Args, path)
	}
	replay.Stdin, replay.Stderr = strings.NewReader(strings.Join(script, "\n")), os.Stderr
	output, err := replay.Output()
	if err != nil {
		t.Fatalf("the release failed to apply the log: %v", err)
	}
	theirs := bufio.NewScanner(bytes.NewReader(output))
	theirs.Buffer(nil, 1<<20)
	var entry []byte // the last one that was applied
	next := func() string {
		theirs.Scan() // After the end, the text is empty, and so differs.
		return theirs.Text()
	}
	same := func(ours, released string) {
		t.Helper()
		if released != ours {
			_, c := firstOfEntry(t, entry)
			t.Fatalf("after %s %+v\nthe release:  %s\nthis version: %s", c.kind(), c, released, ours)
		}
	}
	original, commands, rejected := f, 0, 0
	for _, step := range script {
		switch step {
		case stepHash:
			same(releasedHash(f), next())
		case stepFork:
			f = restored(t, original)
		case stepBack:
			f = original
		default:
			entry, err = hex.DecodeString(step)
			testkit.OK(t, err)
			applyWithTexts(t, f, entry, func(_ int, r Result) string {
				decision, quoted, _ := strings.Cut(next(), ` "`)
				same(fmt.Sprintf("%d %s", r.Revision, r.Code), decision)
				if commands++; r.Code != "" {
					rejected++
				}

				text, err := strconv.Unquote(`"` + quoted)
				testkit.OK(t, err)
				return text
			})
		}
	}
	if accepted := commands - rejected; accepted < commands/20 || rejected < commands/20 {
		t.Errorf("%d of %d commands were rejected, so one outcome is hardly tested", rejected, commands)
	}
	t.Logf("%d commands, of which %d were rejected; the cluster ends at level %d", commands, rejected, f.View().Cluster().FeatureLevel)
}

// goldenLog returns the entries in the golden log of a level, and the snapshot that they start from, if any. It stops
// where the log continues with a different state.
func goldenLog(t *testing.T, level uint32) (start []byte, log [][]byte) {
	t.Helper()
	for _, line := range goldenLines(t, filepath.Join(levelDir(level), "log.golden")) {
		switch word, rest, _ := strings.Cut(strings.TrimSpace(line), " "); {
		case word == "restore" && len(log) > 0:
			return start, log
		case word == "restore":
			start = unzipped(t, filepath.Join(levelDir(level), rest))
		case word == ">":
			entry, err := hex.DecodeString(rest)
			testkit.OK(t, err)
			log = append(log, entry)
		}
	}
	return start, log
}

// firstOfEntry decodes an entry and its first command.
func firstOfEntry(t *testing.T, entry []byte) (Entry, Command) {
	t.Helper()
	e, err := DecodeEntry(entry)
	testkit.OK(t, err)
	c, err := Decode(e.Items[0].Command)
	testkit.OK(t, err)
	return e, c
}

// alterer makes random variations of commands.
type alterer struct {
	*rand.Rand
	texts    map[string][]string // the strings seen so far, by field name
	maxLevel uint32              // the feature level of the release
	lastID   uint64
}

func newAlterer(maxLevel uint32) *alterer {
	a := &alterer{Rand: rand.New(rand.NewPCG(1, 2)), texts: map[string][]string{}, maxLevel: maxLevel, lastID: 1 << 48}
	for _, s := range Schema() {
		a.texts["Key"], a.texts["Value"] = append(a.texts["Key"], s.Key), append(a.texts["Value"], s.Default)
	}
	return a
}

// interleaved returns a script that applies each entry of log and then its variations, all to the same state. The
// state drifts away from the one that the log was written for.
func (a *alterer) interleaved(t *testing.T, log [][]byte) []string {
	t.Helper()
	var script []string
	for _, entry := range log {
		script = append(script, slices.Concat([]string{hex.EncodeToString(entry)}, a.variations(t, entry), []string{stepHash})...)
	}
	return script
}

// forked returns a script that applies the variations of each entry to a copy of the state, and then the entry to the
// state itself. It suits logs whose commands refer to earlier revisions, which additional commands would shift.
func (a *alterer) forked(t *testing.T, log [][]byte) []string {
	t.Helper()
	var script []string
	for _, entry := range log {
		script = append(script,
			slices.Concat([]string{stepFork}, a.variations(t, entry), []string{stepHash, stepBack, hex.EncodeToString(entry)})...)
	}
	return append(script, stepHash)
}

// variations returns entries, in hexadecimal, that each hold an altered copy of the first command of entry.
func (a *alterer) variations(t *testing.T, entry []byte) []string {
	t.Helper()
	var out []string
	for range *alterations {
		e, c := firstOfEntry(t, entry)
		a.alter(reflect.ValueOf(c).Elem())
		it := e.Items[0]
		var err error
		if it.Command, err = Encode(c); err != nil || a.exceedsRelease(c) {
			continue // no node could propose it
		}
		a.lastID++
		binary.BigEndian.PutUint64(it.ID[8:], a.lastID)
		altered, err := EncodeEntry(Entry{Now: e.Now, Items: []Item{it}})
		testkit.OK(t, err)
		out = append(out, hex.EncodeToString(altered))
	}
	return out
}

// exceedsRelease reports whether c could take the cluster to a level that the release does not support. That cannot
// happen while the release runs on a node, and the two versions are allowed to differ there.
func (a *alterer) exceedsRelease(c Command) bool {
	switch c := c.(type) {
	case *RaiseFeatureLevel:
		return c.To > a.maxLevel
	case *InitCluster:
		return c.Node.FeatureLevel > a.maxLevel
	}
	return false
}

var oddTexts = []string{"", " ", "a", "A b", "Müller", "\x01", "\xff", strings.Repeat("x", 300), newEmoji, newCapital}

// alter changes one or two fields of a struct, and remembers its texts.
func (a *alterer) alter(v reflect.Value) {
	if v.NumField() == 0 {
		return
	}
	for i := range v.NumField() {
		if f, name := v.Field(i), v.Type().Field(i).Name; f.Kind() == reflect.String && f.Len() > 0 {
			a.texts[name] = append(a.texts[name], f.String())
		}
	}
	for range 1 + a.IntN(5)/4 {
		if i := a.IntN(v.NumField()); v.Field(i).CanSet() {
			a.change(v.Type().Field(i).Name, v.Field(i))
		}
	}
}

func (a *alterer) change(name string, v reflect.Value) {
	switch v.Kind() {
	case reflect.String:
		texts := a.texts[name]
		if len(texts) == 0 || a.IntN(4) == 0 {
			texts = oddTexts
		}
		v.SetString(texts[a.IntN(len(texts))])
	case reflect.Bool:
		v.SetBool(!v.Bool())
	case reflect.Int, reflect.Int32, reflect.Int64:
		v.SetInt([]int64{0, 1, -1, v.Int() + 1, v.Int() - 1, v.Int() * 1000, 1 << 30}[a.IntN(7)])
	case reflect.Uint8, reflect.Uint16, reflect.Uint32, reflect.Uint64:
		v.SetUint([]uint64{0, 1, v.Uint() + 1, 1 << 30}[a.IntN(4)])
	case reflect.Struct:
		a.alter(v)
	case reflect.Pointer:
		if v.IsNil() {
			v.Set(reflect.New(v.Type().Elem()))
		} else {
			v.SetZero()
		}
	case reflect.Slice:
		switch n := v.Len(); {
		case n == 0 || a.IntN(3) == 0:
			v.Set(reflect.Append(v, reflect.Zero(v.Type().Elem())))
			a.change(name, v.Index(n))
		case a.IntN(2) == 0:
			v.SetLen(n - 1)
		default:
			v.Set(reflect.AppendSlice(reflect.Zero(v.Type()), v)) // copy the slice, because rows may share it
			a.change(name, v.Index(a.IntN(n)))
		}
	}
}
