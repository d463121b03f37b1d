package fsm

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/testtier"
	"github.com/ushercluster/usher/scripts/released"
)

var alterations = flag.Int("versions.alterations", 10, "how many altered commands follow each one of the released log")

// TestTwoVersionsAgree applies one log by the released version and by this one, as servers do while a cluster is upgraded:
// the log of the released level, and behind each command altered ones. All results and all states have to be equal.
func TestTwoVersionsAgree(t *testing.T) {
	testtier.E2E(t, "it builds the released version")
	source := released.Source(t.Context(), t)
	program, err := os.ReadFile(filepath.Join("testdata", "replay", "main.go"))
	if err == nil {
		err = os.Mkdir(filepath.Join(source, "cmd", "replay"), 0o750)
	}
	if err == nil {
		err = os.WriteFile(filepath.Join(source, "cmd", "replay", "main.go"), program, 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	binary := released.Build(t.Context(), t, source, "./cmd/replay")

	log := alteredLog(t, *alterations)
	var entries bytes.Buffer
	for _, e := range log {
		fmt.Fprintf(&entries, "%x\n", e)
	}
	replay := exec.CommandContext(t.Context(), binary)
	replay.Stdin, replay.Stderr = &entries, os.Stderr
	theirs, err := replay.Output()
	if err != nil {
		t.Fatalf("the released version: %v", err)
	}
	said := bufio.NewScanner(bytes.NewReader(theirs))
	said.Buffer(nil, 1<<20)
	same := func(entry []byte, ours string) {
		t.Helper()
		if !said.Scan() || said.Text() != ours {
			e, _ := DecodeEntry(entry)
			c, _ := Decode(e.Items[0].Command)
			t.Fatalf("%s %+v\nthe released version has %s\nthis one              %s", c.kind(), c, said.Text(), ours)
		}
	}
	f, refused := New(Options{}), 0
	for i, entry := range log {
		results, err := f.Apply(entry)
		if err != nil {
			t.Fatal(err)
		}
		for _, r := range results {
			same(entry, fmt.Sprintf("%d %s %q", r.Revision, r.Code, r.Message))
			if r.Code != "" {
				refused++
			}
		}
		if (i+1)%16 == 0 {
			same(entry, f.View().Hash())
		}
	}
	if carriedOut := len(log) - refused; carriedOut < len(log)/10 || refused < len(log)/10 {
		t.Errorf("of %d entries %d were refused: one side of the decisions is hardly tried", len(log), refused)
	}
	t.Logf("%d entries, of which %d were refused", len(log), refused)
}

// alteredLog is the released log, with some altered commands behind each.
func alteredLog(t *testing.T, alterations int) [][]byte {
	t.Helper()
	golden, err := os.ReadFile(filepath.Join("testdata", fmt.Sprint("level-", released.Level), "log.golden"))
	if err != nil {
		t.Fatal(err)
	}
	a := alterer{rand.New(rand.NewPCG(1, 2)), map[string][]string{}}
	for _, s := range Schema() {
		a.texts["Key"], a.texts["Value"] = append(a.texts["Key"], s.Key), append(a.texts["Value"], s.Default)
	}
	var log [][]byte
	next := uint64(1) << 32
	for line := range strings.Lines(string(golden)) {
		if strings.HasPrefix(line, "restore ") {
			break // what follows tries the largest state
		}
		digits, ok := strings.CutPrefix(strings.TrimSpace(line), "> ")
		if !ok {
			continue
		}
		entry, err := hex.DecodeString(digits)
		if err != nil {
			t.Fatal(err)
		}
		log = append(log, entry)
		e, err := DecodeEntry(entry)
		if err != nil {
			t.Fatal(err)
		}
		for range alterations {
			c, err := Decode(e.Items[0].Command)
			if err != nil {
				t.Fatal(err)
			}
			a.alter(reflect.ValueOf(c).Elem())
			it := e.Items[0]
			if it.Command, err = Encode(c); err != nil {
				continue // nobody could propose it
			}
			next++
			binary.BigEndian.PutUint64(it.ID[8:], next)
			altered, err := EncodeEntry(Entry{Now: e.Now, Items: []Item{it}})
			if err != nil {
				t.Fatal(err)
			}
			log = append(log, altered)
		}
	}
	return log
}

// alterer changes commands.
type alterer struct {
	*rand.Rand
	texts map[string][]string // seen so far, by field
}

var oddTexts = []string{"", " ", "a", "A b", "Müller", "\x01", "\xff", strings.Repeat("x", 300)}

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
			v.Set(reflect.AppendSlice(reflect.Zero(v.Type()), v)) // a copy: rows may share it
			a.change(name, v.Index(a.IntN(n)))
		}
	}
}
