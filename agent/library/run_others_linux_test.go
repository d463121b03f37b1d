package library

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
)

func TestRunWithoutDeclaredFilesLeavesOtherProgramsFilesAlone(t *testing.T) {
	for name, test := range map[string]struct{ open, dependents, named, fails bool }{
		"closed":                  {named: true},
		"closed, with dependents": {dependents: true, named: true, fails: true},
		"open, with dependents":   {open: true, dependents: true},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newCluster(t, 1)
				a := c.machine(1)
				a.start(c)
				c.awaitReplicas(1)
				a.change("app.db", "old")
				run, err := a.beginRun(RunConfig{})
				testkit.OK(t, err)
				for _, path := range []string{"app.db", "app.log"} {
					if a.write(path, "the app's"); test.open {
						f, err := os.OpenFile(a.at(path), os.O_WRONLY, 0)
						testkit.OK(t, err)
						defer f.Close()
					}
				}
				output, err := run.Flush(t.Context(), true, test.dependents)
				if err == nil {
					err = run.Publish(t.Context(), nil)
				}
				if run.Close(false); err != nil {
					output += err.Error()
				}
				if (err != nil) != test.fails || strings.Contains(output, "app.db") != test.named {
					t.Errorf("the run ended with %v and the output %q, want %+v", err, output, test)
				}
				a.wantFiles("app.db", "the app's", "app.log", "the app's")
			})
		})
	}
}

func TestAnotherProgramsTemporaryFileDoesNotFailARun(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1)
		a := c.machine(1)
		a.start(c)
		c.awaitReplicas(1)
		a.change("f", "published")
		a.write("out.part", "half")
		run, err := a.beginRun(RunConfig{Reads: []string{"documents"}})
		testkit.OK(t, err)
		defer run.Close(false)
		a.unlink("out.part")
		if err := run.Publish(t.Context(), nil); err != nil {
			t.Errorf("Publish after a temporary file has vanished = %v, want no error", err)
		}
		a.unlink("f")
		if err := run.Publish(t.Context(), nil); err == nil || !strings.Contains(err.Error(), "documents/f") {
			t.Errorf("Publish after a published file was deleted = %v, want an error that names it", err)
		}
	})
}

// withExports runs a test while two runs that declare some files work on one node, in a library that is not writable.
func withExports(t *testing.T, first, second string, test func(t *testing.T, m *machine, a, b *Run)) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1)
		m := c.machine(1)
		m.start(c)
		c.awaitReplicas(1)
		m.change("f", "published")

		a := m.beginProgramOf("a", RunConfig{Writes: []string{"documents/" + first}})
		b := m.beginProgramOf("b", RunConfig{Writes: []string{"documents/" + second}})
		test(t, m, a, b)
	})
}

func TestRunSparesAnotherRunsTemporaryFileWhateverItsName(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for _, temporary := range []string{
		"tmp.Xq3zK1", "out/tmp.Xq3zK1", "out/.b.json.Xq3zK1", "out/sedXq3zK1", "tmp.Xq3zK1/rows", "out/b.tmp", "out/a.sql",
	} {
		for _, succeeds := range []bool{true, false} {
			t.Run(fmt.Sprint(temporary, "/", succeeds), func(t *testing.T) {
				withExports(t, "out/*.csv", "out/b.json", func(t *testing.T, m *machine, a, b *Run) {
					m.write(temporary, "first\n")
					m.write("out/a.csv", "rows")
					_, err := m.endProgram(a, succeeds, false)
					testkit.OK(t, err)

					m.write(temporary, m.file(temporary)+"last\n")
					testkit.OK(t, os.MkdirAll(m.at("out"), 0o700))
					testkit.OK(t, os.Rename(m.at(temporary), m.at("out/b.json")))
					_, err = m.endProgram(b, true, false)
					testkit.OK(t, err)
					m.wantFiles("out/b.json", "first\nlast\n")
				})
			})
		}
	}
}

func TestRetryBesideAnotherRunDoesNotAppendToItsEarlierTemporaryFile(t *testing.T) {
	for name, test := range map[string]struct{ declared, temporary string }{
		"an added extension":    {"a.csv", "a.csv.tmp"},
		"a replaced extension":  {"a.csv", "a.part"},
		"a pattern":             {"*.csv", "a.csv.tmp"},
		"a name in other cases": {"a.csv", "A.TMP"},
	} {
		t.Run(name, func(t *testing.T) {
			withExports(t, test.declared, "b.json", func(t *testing.T, m *machine, a, b *Run) {
				m.write(test.temporary, "row\n")
				_, err := m.endProgram(a, false, false)
				testkit.OK(t, err)
				if got, want := fmt.Sprint(m.aside()), "["+test.temporary+"=row\n]"; got != want {
					t.Errorf("%q is set aside, want %q", got, want)
				}

				if a.ForbidsRetry() {
					t.Error("ForbidsRetry = true, although the run has left nothing")
				}

				retry := m.beginProgramOf("a", RunConfig{Writes: []string{"documents/" + test.declared}})
				earlier, _ := os.ReadFile(m.at(test.temporary))
				m.write(test.temporary, string(earlier)+"row\n")
				testkit.OK(t, os.Rename(m.at(test.temporary), m.at("a.csv")))
				_, err = m.endProgram(retry, true, false)
				testkit.OK(t, err)
				m.wantFiles("a.csv", "row\n")

				_, err = m.endProgram(b, true, false)
				testkit.OK(t, err)
			})
		})
	}
}

func TestRunLeavesAFileThatMayBeAnothersAndForbidsARetryThatCouldAppendToIt(t *testing.T) {
	for name, test := range map[string]struct {
		first, second, temporary string
		succeeds, forbidsRetry   bool
	}{
		"it is named after both":  {"b.xlsx", "b.csv", "b.tmp", false, true},
		"the other is compressed": {"b.csv", "b.csv.gz", "b.csv.tmp", false, true},
		"the first run succeeds":  {"b.xlsx", "c.csv", "b.tmp", true, false},
		"mktemp has named it":     {"b*.xlsx", "c.csv", "bXq3zK1", false, false},
	} {
		t.Run(name, func(t *testing.T) {
			withExports(t, test.first, test.second, func(t *testing.T, m *machine, a, b *Run) {
				m.write(test.temporary, "first\n")
				output, err := m.endProgram(a, test.succeeds, false)
				testkit.OK(t, err)
				saysSo := strings.Contains(output, "not retried") && strings.Contains(output, test.temporary)
				if a.ForbidsRetry() != test.forbidsRetry || saysSo != test.forbidsRetry {
					t.Errorf("ForbidsRetry = %t with the output %q, want %t", a.ForbidsRetry(), output, test.forbidsRetry)
				}

				m.write(test.temporary, m.file(test.temporary)+"last\n")
				testkit.OK(t, os.Rename(m.at(test.temporary), m.at(test.second)))
				_, err = m.endProgram(b, true, false)
				testkit.OK(t, err)
				m.wantFiles(test.second, "first\nlast\n")
			})
		})
	}
}

func TestUndeclaredFileOfOneRunDoesNotFailAnother(t *testing.T) {
	withExports(t, "a.csv", "b.csv", func(t *testing.T, m *machine, a, b *Run) {
		m.write("forgotten", "of a")
		_, err := m.endProgram(a, true, false)
		testkit.OK(t, err)
		m.wantFiles("forgotten", "of a")

		output, err := m.endProgram(b, true, false)
		testkit.OK(t, err)
		wantText(t, "the last run's output", output, `"forgotten" is not published, and was set aside`, "a, b")
		if got := fmt.Sprint(m.aside()); got != "[forgotten=of a]" {
			t.Errorf("%s is set aside, want the forgotten file", got)
		}

		// The declaration is missed once the task runs alone.
		alone := m.beginProgramOf("a", RunConfig{Writes: []string{"documents/a.csv"}})
		m.write("forgotten", "of a again")
		_, err = m.endProgram(alone, true, false)
		wantText(t, "the error of a run that is alone", fmt.Sprint(err), "documents/forgotten")
	})
}

func TestLeftoverStaysWhileAnyOtherRunIsActive(t *testing.T) {
	withExports(t, "a.csv", "b.csv", func(t *testing.T, m *machine, a, b *Run) {
		m.write("forgotten", "of a")
		direct := m.beginDirect()
		defer direct.Close(false)
		_, err := m.endProgram(a, true, false)
		testkit.OK(t, err)

		output, err := m.endProgram(b, true, false)
		testkit.OK(t, err)
		wantText(t, "the last run's output", output, `"forgotten" is not published, and stays`)
		m.wantFiles("forgotten", "of a")

		sleepAndSettle(time.Minute)
		m.wantReport(`"forgotten" is not published: add it to the writes of the task that made it: a or b`)
	})
}

func TestLeftoverThatIsOpenWhenTheDeclaredRunsEndStillRaisesAWarning(t *testing.T) {
	withExports(t, "a.csv", "b.csv", func(t *testing.T, m *machine, a, b *Run) {
		direct := m.beginDirect()
		file := m.openForWriting("forgotten")
		for _, run := range []*Run{a, b} {
			_, err := m.endProgram(run, true, false)
			testkit.OK(t, err)
		}

		testkit.OK(t, file.Close())
		_, err := m.endProgram(direct, true, false)
		testkit.OK(t, err)
		sleepAndSettle(time.Minute)
		m.wantReport(`"forgotten" is not published`)
	})
}

func TestRunBesideAnotherStillFailsForAPublishedFile(t *testing.T) {
	withExports(t, "a.csv", "b.csv", func(t *testing.T, m *machine, a, b *Run) {
		defer b.Close(false)
		m.write("f", "changed")
		_, err := m.endProgram(a, true, false)
		wantText(t, "the error", fmt.Sprint(err), "documents/f")
	})
}
