package fsm

import (
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/ushercluster/usher/scripts/released"
)

// decisions lists the settings, roles, commands, tables and limits that affect Apply at a feature level, one per line.
func decisions(level uint32) string {
	var s strings.Builder
	say := func(format string, args ...any) { fmt.Fprintf(&s, format+"\n", args...) }
	for _, spec := range settingsAt(level) {
		say("setting %s %s: %q, %s (%d to %d)", spec.Key, spec.Type, spec.Default, spec.Range(), spec.Min, spec.Max)
	}
	if level >= levelApplications {
		var own []string
		for _, spec := range settingsAt(level) {
			if from, ok := applicationSettingLevel(spec.Key); ok && from <= level {
				own = append(own, spec.Key)
			}
		}
		say("settings of applications: %s", strings.Join(own, ", "))
	}
	for _, r := range rolesAt(level) {
		may := slices.DeleteFunc(rolesAt(level), func(needs Role) bool { return !r.Includes(needs) })
		say("role %s may do what these may: %s", r, may)
	}
	for _, k := range slices.Sorted(maps.Keys(registry)) {
		if k.Level() > level {
			continue
		}
		_, speaks := registry[k].make().(NodeCommand)
		by := map[Proposer]string{ByOperator: "by role " + string(k.Role()), ByAgent: "by agents", ByLeader: "by the leader"}[k.Proposer()]
		say("command %d %s: level %d, %s, about its sender %v", k, k, k.Level(), by, speaks)
	}
	for _, t := range tables() {
		say("table %s: number %d, cached %v", t.name, t.number, t.cached)
	}
	for _, limit := range []struct {
		name string
		is   any
	}{
		{"bytes of a command", MaxCommandBytes}, {"bytes of an entry", MaxEntryBytes}, {"commands of an entry", MaxEntryItems}, {"bytes of output", MaxOutputBytes},
		{"remembered commands", MemorySize}, {"skipped revisions", SkippedRevisions}, {"audit rows", MaxAudit}, {"changes of an audit row", maxChanges}, {"bytes of a change", maxChangeBytes},
		{"nodes", MaxNodes}, {"tasks", MaxTasks}, {"tokens", MaxTokens}, {"bytes of a name", MaxNameBytes}, {"patterns of a token", MaxScope}, {"CAs", MaxRoots},
		{"bytes of a secret", MaxSecretBytes}, {"secrets of tasks", MaxTaskSecrets}, {"rules", MaxRules}, {"bytes of a rule's resource", maxRuleResource},
		{"bytes of a rule's condition", maxRuleCondition}, {"priority of a rule", maxRulePriority}, {"runs at a time", MaxSlots}, {"programs", MaxPrograms}, {"places", MaxPlaces},
		{"runs that overlap", MaxOverlap}, {"runs that were asked for", maxRequested}, {"values", maxValues}, {"bytes of values", maxValueBytes}, {"bytes of a call", maxCallBytes},
		{"labels", maxLabels}, {"triggers", maxTriggers}, {"tasks of a trigger", maxUpstream}, {"windows", maxWindows}, {"longest window", maxWindow}, {"pause of a continuous task", defaultPause},
		{"priority of a task", DefaultPriority}, {"attempts that never began", maxUnstarted}, {"first pause between attempts", retryBase}, {"longest pause between attempts", retryMax},
		{"rows trimmed at once", maxTrim}, {"lease renewed", LeaseRenew}, {"lease aborted", LeaseAbort}, {"lease lost", LeaseLost},
		{"terms", MaxLicenseTerms}, {"licenses", maxLicenses}, {"count of a term", maxCount}, {"other clusters", maxTwins}, {"other clusters' proof", twinMemory}, {"grace of two clusters", TwinGrace},
		{"sessions of a seat", MaxAssignmentSessions}, {"sessions of a command", MaxSeatItems}, {"bytes of a user", maxUserBytes}, {"lease of seats", maxSeatLease}, {"passes of a token", passesPerToken},
		{"named seat counts as used", namedUsedWithin}, {"quarantine of a named seat", namedQuarantine}, {"quarantine of a document seat", documentQuarantine}, {"quarantine with tokens", tokenQuarantine},
		{"shortest session seat", sessionMinimum}, {"window of passes", passWindow}, {"pass", PassLife}, {"next pass", passEarly}, {"warning of a license", LicenseWarning},
		{"libraries", MaxLibraries}, {"files", MaxFiles}, {"changes of a publication", MaxPublished}, {"copies", MaxCopies}, {"bytes of a path", MaxPathBytes}, {"folders of a path", maxPathDepth},
		{"staged parts", maxStagedParts}, {"staged for", StagedFor}, {"newest past versions", newestPast}, {"days with past versions", pastDays}, {"rows swept at once", sweepSize},
		{"patterns that a task writes", maxWrites}, {"libraries of a run", maxRunLibraries},
		{"applications", MaxApplications}, {"hosts of an application", maxApplicationHosts}, {"headers of an application", maxApplicationFields},
		{"bytes of a header", maxHeaderBytes}, {"bytes of a maintenance", maxNoticeBytes},
		{"providers", MaxProviders}, {"users who signed out", MaxSignOuts}, {"sign-outs of a user", maxSignOuts}, {"who may come in", maxAllowed}, {"scopes", maxScopes}, {"servers of a directory", maxLDAPServers}, {"users", MaxUsers}, {"groups of a user", maxUserGroups},
		{"bytes of an issuer", maxIssuerBytes}, {"longest sign-in", LongestSignIn},
		{"grants", MaxGrants}, {"who is granted something", maxGranted}, {"bytes of a grant", maxGrantBytes},
		{"catalogue entries", MaxCatalogue}, {"bytes of a picture", MaxPictureBytes}, {"bytes of all pictures", maxPictures}, {"bytes of a title", maxTitleBytes}, {"bytes of a category", maxCategoryBytes}, {"bytes about a document", maxAboutBytes},
		{"groups that bring seats", MaxSeatGroups}, {"bytes of a group", maxGroupBytes},
	} {
		say("limit %s: %v", limit.name, limit.is)
	}
	for _, k := range append(SeatKinds(), CountNodes, CountTokens) {
		say("license %s: %s, %s", k, k.Counted(1), k.Counted(2))
	}
	for _, text := range []string{
		"", "cron 0 2 * * *", "every 90m", "every", "every x", "every -1s", "once 2030-01-31T06:00:00Z", "once tomorrow", "once 1969-01-01T00:00:00Z", "continuous", "continuous 5s off",
		"after a", "after a failed", "after a any until 2030-01-01T00:00:00Z", "after a lost", "all-of a b within 2h from 2029-01-01T00:00:00+02:00", "all-of a b", "external", "external now", "moon",
	} {
		g, err := parseTrigger(words(text)) // unlike ParseTrigger, it keeps the released wording
		if err != nil {
			say("trigger %q: trigger %q: %v", text, text, err)
			continue
		}
		say("trigger %q: %s", text, g.String())
	}
	for _, text := range []string{"0 22 * * sat for 6h", "0 22 * * sat", "0 22 * * sat for ever"} {
		w, err := ParseWindow(text)
		say("window %q: %q, %v", text, w, err)
	}
	return s.String()
}

// TestDecisionsStay checks the rules of each feature level against its golden file. No line of a released level may
// change or disappear. A released level must not gain a setting, role or command either, because released nodes
// would reject it. Tables, limits and examples are not listed by level, so new ones appear in all levels.
func TestDecisionsStay(t *testing.T) {
	for level := uint32(5); level <= FeatureLevel; level++ {
		path := filepath.Join(levelDir(level), "decisions.golden")
		text, frozen := decisions(level), level <= released.Latest().Level
		if *update && !frozen {
			writeGolden(t, path, []byte(text))
		}
		got, want := slices.Collect(strings.Lines(text)), goldenLines(t, path)
		for _, line := range want {
			if !slices.Contains(got, line) {
				t.Errorf("%s: this line has changed or is gone:\n%s%s", path, line, advice(path))
			}
		}
		for _, line := range got {
			subject, _, _ := strings.Cut(line, " ")
			sharedByLevels := slices.Contains([]string{"table", "limit", "trigger", "window"}, subject)
			if !slices.Contains(want, line) && (!frozen || !sharedByLevels) {
				t.Errorf("%s: this line is new:\n%s%s", path, line, advice(path))
			}
		}
	}
}
