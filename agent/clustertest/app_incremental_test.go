package clustertest

import (
	"archive/tar"
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
)

// Values for refreshCluster.options.
const (
	incremental = `,"incremental":true`
	live        = `,"live":true`
)

const salesOutput = "sales/" + fsm.OutputFile

// history returns the rows that the script has collected in the output on n1.
func (s *refreshCluster) history() []string {
	s.T.Helper()
	s.rest()
	in, err := os.Open(filepath.Join(s.Node(1).Config.Library.Dir, "apps", salesOutput))
	testkit.OK(s.T, err)
	defer in.Close()

	for archive := tar.NewReader(in); ; {
		entry, err := archive.Next()
		testkit.OK(s.T, err)
		if entry.Name == "output/history" {
			rows, _ := io.ReadAll(archive)
			return strings.Split(strings.TrimSpace(string(rows)), "\n")
		}
	}
}

// codes returns which code has written each row of the history.
func (s *refreshCluster) codes() (all []string) {
	s.T.Helper()
	for _, row := range s.history() {
		all = append(all, strings.Fields(row)[0])
	}
	return all
}

// checkHistory checks that the history has exactly one row from each run that has succeeded.
func (s *refreshCluster) checkHistory() {
	rows := s.history()
	published := 0
	for _, run := range s.Node(1).Agent.View().Occurrences(salesTask) {
		if run.State != fsm.OccurrenceSucceeded {
			continue
		}

		published++
		own := 0
		for _, row := range rows {
			millis, _ := strconv.ParseInt(strings.Fields(row)[1], 10, 64)
			if at := fsm.StampOf(time.UnixMilli(millis)); run.Started <= at && at < run.Ended {
				own++
			}
		}
		s.equal("the rows of run "+run.ID().String(), own, 1)
	}
	s.T.Logf("%d runs have been published", published)
	s.equal("the number of rows", len(rows), published)
}

// putAndDelete uploads other code as usher file put --delete does: first as an earlier release, which also deletes the output.
func (s *refreshCluster) putAndDelete(code string) {
	ctx, changes := s.T.Context(), s.upload(s.sales, "sales/main="+code)
	_, err := s.sales.ChangeFiles(ctx, "apps", append(changes, api.FileChange{Path: salesOutput, Delete: true}), nil)
	if err == nil {
		s.T.Error("an upload has deleted the output, want it refused")
	}

	_, err = s.sales.ChangeFiles(ctx, "apps", changes, nil)
	s.T.Logf("put %s: %v", code, err)
}

func TestHistoryOfAnIncrementalScriptEndsOnlyWithConsent(t *testing.T) {
	withRefreshCluster(t, func(t *testing.T, s *refreshCluster) {
		ctx := t.Context()
		s.options = incremental
		s.deploy(s.sales, "sales", filesOf("full", "24h"))
		s.rest()
		s.deploy(s.sales, "sales", s.filesOf("one", "24h"))
		s.rest()
		two := s.deploy(s.sales, "sales", s.filesOf("two", "24h"))
		s.rest()
		back, err := s.sales.RollBackApp(ctx, "sales", two, nil)
		testkit.OK(t, err)
		s.equal("the trial of the rollback before its run", s.try(back.At), "n1 starting ;n2 starting ;n3 starting ;")
		s.equal("the history after a rollback", s.codes(), "[full one two one]")

		deploy := func(ctx context.Context, files string) error {
			_, err := s.sales.DeployApp(ctx, "sales", s.upload(s.sales, files), nil)
			return err
		}
		change := func(changes ...api.FileChange) error {
			_, err := s.sales.ChangeFiles(ctx, "apps", changes, nil)
			return err
		}
		_, rolledBack := s.sales.RollBackAppTo(ctx, "sales", api.RollbackSpec{Revision: back.At, To: 1}, nil)
		for what, err := range map[string]error{
			"deploying without incremental": deploy(ctx, filesOf("three", "24h")),
			"deploying without refresh":     deploy(ctx, "main=plain"),
			"deploying unrelated files":     deploy(ctx, "other=app"),
			"copying a folder over it":      change(s.upload(s.sales, "sales/main=staging "+salesOutput+"=staging")...),
			"rolling back to a full load":   rolledBack,
			"uploading other settings":      change(s.upload(s.sales, "sales/usher-app.yaml={}")...),
			"deleting the output":           change(api.FileChange{Path: salesOutput, Delete: true}),
		} {
			s.equal(what, problemCode(err), api.CodeDiscardsOutput)
		}
		s.equal("the history after the refusals", s.codes(), "[full one two one]")

		testkit.OK(t, deploy(api.DiscardingOutput(ctx), "main=plain"))
		s.equal("the folder after the consent", s.folder("sales"), "main=plain")

		s.deploy(s.sales, "sales", s.filesOf("again", "24h"))
		s.equal("the new history", s.codes(), "[again]")
		s.succeeds(s.sales.RemoveApp(ctx, "sales", api.AppRemoval{}, nil))
	})
}

func TestHistoryOutlastsARemovalThatKeepsDataButNoOther(t *testing.T) {
	withRefreshCluster(t, func(t *testing.T, s *refreshCluster) {
		ctx := t.Context()
		s.options = incremental
		remove := func(keepData bool) {
			s.rest()
			s.succeeds(s.sales.RemoveApp(ctx, "sales", api.AppRemoval{KeepData: keepData}, nil))
			_, err := s.sales.App(ctx, "sales")
			s.equal("showing the removed app", problemCode(err), api.CodeNotFound)
		}

		s.deploy(s.sales, "sales", s.filesOf("one", "24h"))
		remove(true)
		s.deploy(s.sales, "sales", s.filesOf("two", "24h"))
		s.equal("the history", s.codes(), "[one two]")

		// An app without the script leaves the history alone.
		remove(true)
		s.deploy(s.sales, "sales", "main=plain")
		remove(true)
		s.deploy(s.sales, "sales", s.filesOf("three", "24h"))
		s.equal("the history after another app", s.codes(), "[one two three]")

		remove(true)
		remove(false)
		s.deploy(s.sales, "sales", s.filesOf("four", "24h"))
		s.equal("the history after a removal of the data", s.codes(), "[four]")
	})
}

func TestRunInProgressUndoesNeitherAFreshStartNorARestore(t *testing.T) {
	withRefreshCluster(t, func(t *testing.T, s *refreshCluster) {
		ctx := api.DiscardingOutput(t.Context())
		s.options = incremental
		s.deploy(s.sales, "sales", s.filesOf("one", "24h"))
		s.rest()
		s.deploy(s.sales, "sales", s.filesOf("two", "24h"))
		s.rest()
		kept, _ := s.Node(1).Agent.View().AppOutput("sales").Present()
		s.deploy(s.sales, "sales", s.filesOf("three", "24h"))
		s.rest()

		duringARun := func(change api.FileChange) []string {
			s.succeeds(s.sales.RunTask(ctx, salesTask))
			time.Sleep(scriptTime / 2)
			s.succeeds(s.sales.ChangeFiles(ctx, "apps", []api.FileChange{change}, nil))
			return s.codes()
		}
		s.equal("the history after a fresh start", duringARun(api.FileChange{Path: salesOutput, Delete: true}), "[three]")
		restore := api.FileChange{Path: salesOutput, From: fmt.Sprint(salesOutput, "@", kept.Revision)}
		s.equal("the history after a restore", duringARun(restore), "[one two three]")
	})
}

func TestEngineThatDoesNotConfineSecretsRunsNoScript(t *testing.T) {
	withRefreshCluster(t, func(t *testing.T, s *refreshCluster) {
		s.deploy(s.sales, "sales", filesOf("one", "24h"))
		before := s.allServe("one")
		for _, h := range s.hosts {
			h.isOld.Store(true)
		}
		time.Sleep(10 * time.Second)

		s.succeeds(s.sales.RunTask(t.Context(), salesTask))
		s.equal("the data after the run", s.allServe("one"), before)
		if last := s.app().Refresh.Last; !strings.Contains(last.Error, "too old to run scripts") {
			t.Errorf("the last run is %+v, want it to ask for a restart of the engine", last)
		}
	})
}
