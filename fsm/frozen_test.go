package fsm

import (
	"crypto/sha256"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/scripts/kit/released"
)

// frozenSums returns the SHA-256 sums of the files in testdata that record released behavior. A release adds the files
// of its level. Never change a sum: released nodes and the data that they stored do not change with it.
func frozenSums() map[string]string {
	return map[string]string{
		"commands.golden":               "b500ec42a302fe9a56e1a93840f791b63cebb12dd9b58034812b1bf51c1fe747",
		"compiler/log.golden":           "00cd00da284c7fa2ae46cd1408a047d33e1ebfb5dd902b448da84150bc1169b1",
		"level-5/decisions.golden":      "58de955ff2fc2ac2338f2d4c02464a34f9ed2f2d0df8507bad14ae55dc9d28c3",
		"level-5/end.snapshot.gz":       "0e9483edefd31320f2d25e41472fc677609ed08cb60694d63f3eab0854a95644",
		"level-5/full.snapshot.gz":      "167944c7e03ceb6a98b9e596a4040f88ba564bfd6131b9b53859e79fa129ff56",
		"level-5/log.golden":            "3de5425102c28a40b7bbe9281a660351add457a302c20fd6374341e8be7c64aa",
		"level-6/decisions.golden":      "2bf3e9bd9520e50db8797528638c91efc389c21798f776d7f38cfc7c58762ab5",
		"level-6/end.snapshot.gz":       "1507099745dc398464e0efef87919f055ba0fda25bcc24f73d325cf010819dd7",
		"level-6/log.golden":            "7029981170a88e5b117c655d8f17cd910f58fb988734e4756d43021a352ee286",
		"level-7/decisions.golden":      "bf7e3178bd853184807e852733ff45dd990b5477c198c1f9966f19aa98b68d49",
		"level-7/end.snapshot.gz":       "3b22630161fdf73570b3d8a409f93d6275f0e49b40841109800bd2c3fbfb0fa4",
		"level-7/log.golden":            "fe78b936a3f7615c90faffe15a13483d0399abee9016a368b546656c7defac42",
		"level-7/recovered.snapshot.gz": "affb137043a1d27f7daeda3260b8953a67ac2e7ec16cd7b1d42f95f0dae555dc",
		"level-8/decisions.golden":      "e3a6321087dafea272f86a86120107afc9fb59b9bd555a9b46200d7c40b5d780",
		"level-8/end.snapshot.gz":       "9d60d8344a4e709c2c5d1ed1b651fb821104cf968f85af35713ffb5b064d69c4",
		"level-8/log.golden":            "bb169f4c8f292d5f8f25dcecf3dce3d8ef0fcf12b071195dd68c64740d3a2e70",
		"level-9/decisions.golden":      "bd55e4836c799c5f6d122c60470b4691d9cbf600805c735556e467268792d6ea",
		"level-9/end.snapshot.gz":       "9ecb962fbd4ef6209354ebcd7ea7de1b571713d75ce9fa555c4ae0a6e1243475",
		"level-9/log.golden":            "efaf997d9d85dd6e32dc8d432ecba5cf74c5d15b6f0df009de07986eef52d9c5",
		"level-10/commands.golden":      "0176fd32327672eefe55fcd3b57c1445020b1138b6bf8c54febfdc0a9b2701f8",
		"level-10/decisions.golden":     "13f2003e6d8f2d1a9139dd64a350861e7e8409c9a2bd65d2b6682a39201cd9a6",
		"level-10/end.snapshot.gz":      "d8f81a6df65fb3a17bdcf7f17e83617bf48f53d8135b0708460c311d4a15d5f7",
		"level-10/log.golden":           "271c4eead7b311f389ac5e0bf2f5568171653d4b601dc4ec3286ab1ed255380b",
		"level-11/commands.golden":      "df4a7eb1b05e9ecaadc23354f339f8801f17c9998a0003f07661916a07b8752d",
		"level-11/decisions.golden":     "33db413e0b4402458d02b8092894f51a452961d2c1a9627bb912868f45e69825",
		"level-11/end.snapshot.gz":      "2bb9cfff5af324325a9f719f5d8c8f50a2118a3adb147be86dbe0a37301f250d",
		"level-11/log.golden":           "4b460a20b63f4e3c8c09d7166694ef4432c4c81dca19163235e32f2c20ac12c9",
		"level-12/commands.golden":      "96048449e456a8d1c610948a095b267e8a9b21a2d5460e6026c27bcbccc12866",
		"level-12/decisions.golden":     "5e181c511f7faa48573f873d194cef0c6e7ab9e14bb651981f1a281d1ad27394",
		"level-12/end.snapshot.gz":      "0a71c995e4d64cf5c8ba36dd783c61330a82923507f672460a69292e50b95d63",
		"level-12/log.golden":           "13ffaab12fbbb2d6c78cfdea3595960bc582fbe8de285db437e79b6b23591154",
		"level-13/commands.golden":      "e89ab1258fba72104c8c74784d13bad20d5c39032a1310ed5e4529a18540b741",
		"level-13/decisions.golden":     "1bf21da9b7398f7cf581cb6b455cd76fa5f79eb795649e4db3f6e9a3485b65aa",
		"level-13/end.snapshot.gz":      "f72d801241e53302fb491b8ac826154a2d599b6d84b9e8bfa57e3cd1e40f4d3d",
		"level-13/log.golden":           "d7b42d171c64d3870d83476a807edb52c1f7069fa8670ad1abcb2a6ab5f78bdf",
		"level-14/commands.golden":      "47458d48c5746dc9e2532edfd95f6219570e0d7da17258c0f24dc3f2a9a935ab",
		"level-14/decisions.golden":     "87920aa80059f539bf27d4196b02c2b800432df4b49e08cfcbbf08de58031be7",
		"level-14/end.snapshot.gz":      "1612d7579e4a435337216db907579c921ab5c30e6990ce16771db4ff2c078249",
		"level-14/log.golden":           "bd20137253b0b8981adaab87ddf25e547c275eb95097e99fb0db4b58728cd349",
		"level-15/commands.golden":      "4270fe972aeebb0a4f4c67b2eba1d41c83983c3053c8da64c95479bf1a7c1912",
		"level-15/decisions.golden":     "546ef5c69facaa365786b8c36e5fb5a1f8d3f6ded94f27ad1c6573befca12231",
		"level-15/end.snapshot.gz":      "d3744eaa824aff8fac48b9460dd155fbdaf3e065cdddca85efdef9a0e2ee6b28",
		"level-15/log.golden":           "51a62846f1de521b3dc7f2339bb2d17c9021016fe1cecb51a74f989ae678c976",
		"level-16/commands.golden":      "5ac08abc73833955e691e98dba825497c116ce42f544bdcacf4000d5b5651a74",
		"level-16/decisions.golden":     "d56067a4acbea03e41e52dd98a7208a5623e47fcf3cdab839397004eb2148a1c",
		"level-16/end.snapshot.gz":      "1031d03588021ce449f069d7f48598470ed86317b27bd758becadb94c51120b6",
		"level-16/log.golden":           "ddd90ab7071c8bffe942a86121369bed2d71c8e056f7e7359484ab63c324d501",
		"level-17/commands.golden":      "3babb80b7bd216b2dffff619c5979a4509e95c1c0fcd1d5da728dca78f55a0c1",
		"level-17/decisions.golden":     "7e3de2db469167d3b67b60ea66f46ea50d256ab63948cd130e0450b6e38fc867",
		"level-17/end.snapshot.gz":      "ab7dcf5d42428854c663033ff015b461ece1a2a1186b6be33ed726919c31385a",
		"level-17/log.golden":           "8bd9aa4089b82763b89a3c34252c9c08b33a2642a661184d44301be9c081f237",
		"snapshot-level-2.golden":       "048307a5062b7393026730ec7865ac5d1df925fc8678db8674a6604dbdc1770f",
		"snapshot.golden":               "50ab2990df39506e9018fb280ff703c426570aa0dfde80ddedb1fff087e46651",
	}
}

func isFrozen(path string) bool {
	return frozenSums()[strings.TrimPrefix(filepath.ToSlash(path), "testdata/")] != ""
}

func levelDir(level uint32) string { return filepath.Join("testdata", fmt.Sprint("level-", level)) }

// advice says what to do if the code disagrees with the golden file at path.
func advice(path string) string {
	if isFrozen(path) {
		return fmt.Sprintf("This behavior is released, and old and new nodes would diverge during an upgrade. "+
			"Keep it below feature level %d, and apply the change only from that level on.", released.Latest().Level+1)
	}
	return "This level is not released. If the change is intended, run: go test ./fsm -update"
}

// writeGolden writes a golden file. It fails the test if the file is frozen.
func writeGolden(t *testing.T, path string, b []byte) {
	t.Helper()
	if isFrozen(path) {
		t.Fatalf("%s is released and must not be rewritten", path)
	}
	testkit.OK(t, os.MkdirAll(filepath.Dir(path), 0o750))
	testkit.OK(t, os.WriteFile(path, b, 0o644))
}

// goldenLines returns the lines of a golden file, each with its newline.
func goldenLines(t *testing.T, path string) []string {
	t.Helper()
	b, err := os.ReadFile(path)
	testkit.OK(t, err)
	return slices.Collect(strings.Lines(string(b)))
}

// TestReleasedFilesAreFrozen fails if a golden file of a release was edited or removed, or if it has no pinned sum.
func TestReleasedFilesAreFrozen(t *testing.T) {
	for name, want := range frozenSums() {
		path := filepath.Join("testdata", name)
		b, err := os.ReadFile(path)
		if err != nil {
			t.Errorf("a released golden file is missing; restore it: %v", err)
		} else if fmt.Sprintf("%x", sha256.Sum256(b)) != want {
			t.Errorf("%s is frozen, but it was edited; restore it.\n%s", path, advice(path))
		}
	}
	for level := uint32(5); level <= released.Latest().Level; level++ {
		paths, err := filepath.Glob(filepath.Join(levelDir(level), "*.g*")) // *.golden and *.gz
		if err != nil || len(paths) == 0 {
			t.Errorf("released level %d has no golden files: %v", level, err)
		}
		for _, path := range paths {
			if !isFrozen(path) {
				t.Errorf("%s belongs to a released level, but frozenSums does not list it", path)
			}
		}
	}
}

// levelIsOpen reports whether FeatureLevel is unreleased, so that -update may rewrite its golden files.
func levelIsOpen() bool { return FeatureLevel > released.Latest().Level }

func TestAtMostOneFeatureLevelIsUnreleased(t *testing.T) {
	if last := released.Latest().Level; FeatureLevel != last && FeatureLevel != last+1 {
		t.Errorf("FeatureLevel is %d, want %d or %d: all changes since the last release share one level", FeatureLevel, last, last+1)
	}
}

// sourceNodes returns all syntax nodes of type N in the non-test files that match pattern.
func sourceNodes[N ast.Node](t *testing.T, pattern string) (nodes []N) {
	t.Helper()
	names, err := filepath.Glob(pattern)
	testkit.OK(t, err)
	for _, name := range names {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.SkipObjectResolution)
		testkit.OK(t, err)
		for node := range ast.Preorder(file) {
			if n, ok := node.(N); ok {
				nodes = append(nodes, n)
			}
		}
	}
	return nodes
}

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
		"", "cron 0 2 * * *", "every 90m", "every", "every x", "every -1s", "once 2030-01-31T06:00:00Z",
		"once tomorrow", "once 1969-01-01T00:00:00Z", "continuous", "continuous 5s off",
		"after a", "after a failed", "after a any until 2030-01-01T00:00:00Z", "after a lost",
		"all-of a b within 2h from 2029-01-01T00:00:00+02:00", "all-of a b", "external", "external now", "moon",
	} {
		g, err := parseTrigger(words(text))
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

// withoutErrorTexts leaves of a rejected trigger or window only the fact that it is rejected, because a release may reword the reason.
func withoutErrorTexts(lines []string) (out []string) {
	reason := regexp.MustCompile(`([:,] (?:trigger|window) "[^"]*"): .*`)
	for _, line := range lines {
		out = append(out, reason.ReplaceAllString(line, "$1"))
	}
	return out
}

// TestSettingsRolesAndLimitsOfReleasedLevelsDoNotChange checks the rules of each feature level against its golden file. No line of a
// released level may change or disappear. A released level must not gain a setting, role or command either, because released nodes would
// reject it. Tables, limits and examples are not listed by level, so new ones appear in all levels.
func TestSettingsRolesAndLimitsOfReleasedLevelsDoNotChange(t *testing.T) {
	for level := uint32(5); level <= FeatureLevel; level++ {
		path := filepath.Join(levelDir(level), "decisions.golden")
		text, frozen := decisions(level), level <= released.Latest().Level
		if testkit.Updating() && !frozen {
			writeGolden(t, path, []byte(text))
		}
		got, want := withoutErrorTexts(slices.Collect(strings.Lines(text))), withoutErrorTexts(goldenLines(t, path))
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
