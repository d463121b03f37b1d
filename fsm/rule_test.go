package fsm

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestRulesAreValidatedStoredAndRemoved(t *testing.T) {
	r := newReplica(t).init()
	put := func(change func(*Rule)) *PutRule {
		c := &PutRule{Rule: Rule{Name: "finance", Resource: "Finance*", Condition: "true", Priority: 100}}
		change(&c.Rule)
		return c
	}
	same := func(*Rule) {}
	first := r.must(put(same))
	row := r.f.View().Rule("finance")
	if row == nil || row.Modified != first.Revision || row.By == "" || row.At == 0 {
		t.Fatalf("Rule() = %+v, want a row with the command's revision, author and time", row)
	}
	again := put(func(k *Rule) { k.Condition = "false" })
	again.If = Absent
	r.refused(CodeConflict, again)
	again.If = Match(row.Modified)
	r.must(again)
	if got := r.f.View().Rule("finance"); got.Condition != "false" || got.Created != row.Created || row.Condition != "true" {
		t.Errorf("after an update the rule is %+v and the earlier row is %+v, want only the new row changed", got, row)
	}
	for name, change := range map[string]func(*Rule){
		"name":            func(k *Rule) { k.Name = "a/b" },
		"no resource":     func(k *Rule) { k.Resource = "" },
		"long resource":   func(k *Rule) { k.Resource = strings.Repeat("a", maxRuleResource+1) },
		"no condition":    func(k *Rule) { k.Condition = " \n" },
		"long condition":  func(k *Rule) { k.Condition = strings.Repeat("a", maxRuleCondition+1) },
		"not UTF-8":       func(k *Rule) { k.Condition = "\xff" },
		"long comment":    func(k *Rule) { k.Comment = strings.Repeat("a", 4*MaxNameBytes+1) },
		"priority":        func(k *Rule) { k.Priority = -1 },
		"larger priority": func(k *Rule) { k.Priority = maxRulePriority + 1 },
		"action":          func(k *Rule) { k.Action = "close" },
	} {
		t.Run(name, func(t *testing.T) {
			if res := r.do(put(change)); res.Code != CodeInvalid {
				t.Errorf("PutRule: code %q (%s), want %q", res.Code, res.Message, CodeInvalid)
			}
		})
	}
	r.refused(CodeNotFound, &RemoveRule{Name: "other"})
	r.refused(CodeConflict, &RemoveRule{Name: "finance", If: Match(row.Modified)})
	before := r.f.View()
	r.must(&RemoveRule{Name: "finance"})
	if len(before.Rules()) != 1 || len(r.f.View().Rules()) != 0 {
		t.Errorf("%d rules before RemoveRule and %d after, want 1 and 0", len(before.Rules()), len(r.f.View().Rules()))
	}
	if at := r.f.View().LastChange(InRules); at != r.f.View().Revision() {
		t.Errorf("LastChange(rules) = %d, want %d", at, r.f.View().Revision())
	}
}

// The audit text of a rule with the default action must omit the action, as it does on older nodes. Otherwise the states of old and new
// nodes would diverge.
func TestRuleActionDeterminesFeatureLevelAndAuditText(t *testing.T) {
	for _, c := range []struct {
		action RuleAction
		level  uint32
		detail string
	}{
		{RuleOpen, levelRules, "resource a*, priority 7, condition true"},
		{RuleRun, levelRuns, "action run, resource a*, priority 7, condition true"},
		{"close", levelRuns, "action close, resource a*, priority 7, condition true"},
	} {
		put := &PutRule{Rule: Rule{Name: "a", Resource: "a*", Condition: "true", Priority: 7, Action: c.action}}
		if got := LevelOf(put); got != c.level {
			t.Errorf("a rule with the action %q needs level %d, want %d", c.action, got, c.level)
		}
		if _, got := put.auditSummary(); got != c.detail {
			t.Errorf("auditSummary() = %q, want %q", got, c.detail)
		}
	}
	r := newReplica(t).init()
	r.must(&PutRule{Rule: Rule{Name: "a", Resource: "*", Condition: "true"}})
	r.must(&PutRule{Rule: Rule{Name: "a", Resource: "*", Condition: "true", Action: RuleRun}})
	if got := r.f.View().Rule("a").Action; got != RuleRun {
		t.Errorf("stored action = %q, want %q", got, RuleRun)
	}
}

func TestRemoveSecretChecksNameAndRevision(t *testing.T) {
	r := newReplica(t).init()
	r.must(&PutSecret{Name: "cookie-key/0001", KeyID: 1, Sealed: []byte("s")})
	row := r.f.View().Secret("cookie-key/0001")
	r.refused(CodeNotFound, &RemoveSecret{Name: "cookie-key/0002"})
	r.refused(CodeConflict, &RemoveSecret{Name: "cookie-key/0001", If: Match(row.Modified + 1)})
	r.must(&RemoveSecret{Name: "cookie-key/0001", If: Match(row.Modified)})
	if r.f.View().Secret("cookie-key/0001") != nil || r.f.View().Secret("ca-key") == nil {
		t.Error("RemoveSecret left the wrong secrets, want only the named one removed")
	}
}

// TestRulesAreIncludedInTheStateCache checks that state.cache contains the rules, so that doors enforce them when they start without a
// leader.
func TestRulesAreIncludedInTheStateCache(t *testing.T) {
	r := newReplica(t).init()
	r.must(&PutRule{Rule: Rule{Name: "a", Resource: "*", Condition: "true"}})
	var b bytes.Buffer
	testkit.OK(t, r.f.View().WriteCache(&b))
	v, err := ReadCache(&b)
	testkit.OK(t, err)
	if v.Rule("a") == nil {
		t.Error("the cache holds no rules")
	}
	if restored(t, r.f).View().Rule("a") == nil {
		t.Error("the snapshot holds no rules")
	}
}

func TestNumberOfRulesIsLimited(t *testing.T) {
	r := newReplica(t).init()
	rule := func(i int) *PutRule {
		return &PutRule{Rule: Rule{Name: fmt.Sprintf("r%d", i), Resource: "*", Condition: "true"}}
	}
	for i := range MaxRules {
		r.must(rule(i))
	}
	r.refused(CodeLimit, rule(MaxRules))
	r.must(rule(3)) // an existing rule can still be updated
}
