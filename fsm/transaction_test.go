package fsm

import (
	"fmt"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func transaction(t *testing.T, v View, commands ...Command) ([]Command, Command) {
	t.Helper()
	stages, commit, err := NewTransaction(v.ConfigurationVersion(), commands)
	testkit.OK(t, err)
	return stages, commit
}

func (r *recorder) transactions() {
	_, commit := transaction(r.t, r.f.View(), &SetSetting{Key: "log.level", Value: "warn"}, &SetSetting{Key: "site.title", Value: "One"})
	r.no(&StageTransaction{})
	r.ok(&StageTransaction{Data: []byte("abandoned")}, commit, &StageTransaction{Data: []byte("unfinished")})
	r.no(commit)
}

func newestReplica(t *testing.T) *replica {
	r := newReplica(t)
	first := node(1)
	first.FeatureLevel = FeatureLevel
	r.must(&InitCluster{
		UUID: "1", Name: "prod", Node: first, JoinToken: JoinToken{ID: "jjjjjjjj"}, Token: Token{ID: "tttttttt"}, DataKey: DataKey{ID: 1},
	})
	return r
}

func TestRejectedTransactionChangesNothing(t *testing.T) {
	application := func(name string) Command {
		return &PutApplication{Application: Application{Name: name, Hosts: []string{"a.example"}, Engines: []string{name}}}
	}
	var tooMany []Command
	for i := range MaxCatalogue + 1 {
		tooMany = append(tooMany, &PutCatalogueEntry{Entry: CatalogueEntry{Document: fmt.Sprint(i)}})
	}
	for code, commands := range map[Code][]Command{
		CodeNotFound: {application("a"), &RemoveGrant{Name: "absent"}},
		CodeExists:   {application("a"), application("b")},
		CodeInvalid:  {application("a"), &RevokeToken{ID: "tttttttt"}},
		CodeLimit:    tooMany,
	} {
		r := newestReplica(t)
		before := r.f.View()
		stages, commit := transaction(t, before, commands...)
		for _, stage := range stages {
			r.must(stage)
		}
		if r.refused(code, commit); r.f.View().ConfigurationVersion() != before.ConfigurationVersion() {
			t.Errorf("a transaction rejected with %s changed the configuration, want it unchanged", code)
		}
	}
}

func TestTransactionIsRejectedAfterAConcurrentChange(t *testing.T) {
	r := newestReplica(t)
	for _, change := range []Command{
		&SetSetting{Key: "log.level", Value: "debug"}, &SetSetting{Key: "log.level", Value: "error"}, &UnsetSetting{Key: "log.level"},
		&SealTaskSecret{Name: "key", KeyID: 1, Sealed: []byte("s")}, &UpdateNode{ID: nodeID(1), Tags: &[]string{"new"}},
	} {
		_, commit := transaction(t, r.f.View(), &SetSetting{Key: "log.level", Value: "warn"})
		r.must(change)
		r.refused(CodeConflict, commit)
	}
}

// A large transaction has no effect until its commit, even if the node restarts after each part, and a retry does not repeat it.
func TestLargeTransactionSurvivesRestartsAndCommitsOnce(t *testing.T) {
	r := newestReplica(t)
	var commands []Command
	for i := range 50 {
		commands = append(commands, &PutRule{Rule: Rule{Name: fmt.Sprint("r", i), Resource: "*", Condition: strings.Repeat("x", 4000)}})
	}
	stages, commit := transaction(t, r.f.View(), commands...)
	for _, stage := range stages {
		r.refused(CodeInvalid, commit)
		r.must(stage)
		if r.f = restored(t, r.f); len(r.f.View().Rules()) > 0 {
			t.Fatal("rules exist before the commit, want none")
		}
	}
	before, item := r.f.View().Rows(), r.item(commit)
	first := r.apply(item)[0]
	r.f = restored(t, r.f)
	if again := r.apply(item)[0]; first.Err() != nil || again.Revision != first.Revision {
		t.Fatalf("the commit returned %v and its retry %v, want one success, repeated", first, again)
	}
	rows := r.f.View().Rows()
	if before[tableTransactions] != 3 || rows[tableTransactions] != 0 || rows[tableRules] != 50 ||
		rows[tableAudit] != before[tableAudit]+51 {
		t.Errorf("rows before the commit: %v, after it: %v; want 3 parts replaced by 50 rules and 51 audit rows", before, rows)
	}
}
