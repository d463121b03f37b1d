package fsm

import (
	"fmt"
	"go/ast"
	"go/types"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

// These characters are treated differently by Unicode 15, which Go 1.26 has, and by Unicode 17.
const (
	newEmoji   = "\U0001FAE9"
	newCapital = "\uA7CB" // the capital of oldSmall
	oldSmall   = "\u0264"
)

// TestDecisionsDoNotDependOnTheCompiler gives the state machine inputs whose results rest on the standard library's tables and parsers.
// Release 0.9.0, built with Go 1.26, recorded the golden file.
func TestDecisionsDoNotDependOnTheCompiler(t *testing.T) {
	r := newRecorder(t, filepath.Join("testdata", "compiler"))
	r.next = 1 << 60 // Start above the command IDs that level 15 has used.
	r.restore("../level-15/end.snapshot.gz")
	r.now = r.f.View().At()

	r.quotedTexts()
	r.namesInAnotherCase()
	r.parsedSettings()
	r.formattedTriggers()

	fmt.Fprintf(&r.log, "= %s\n", releasedHash(r.f))
	r.compare()
}

func (r *recorder) quotedTexts() {
	for _, text := range []string{
		newEmoji, newCapital, "\u2FFC", "\U0002EBF0", "\U0001FAE8", "é\u00AD\u00A0\u180E\u200B", "\uE000\uFFFD\uFFFF", "\xff\xf0\x9f",
		"\"\\\a\x7f\x00'",
	} {
		r.no(&RemoveCatalogueEntry{Document: text}, &RenameCluster{Name: text}, &SetSetting{Key: text})

		task := hourlyTask()
		task.NotWhile = []Window{{Cron: text}}
		r.no(&PutTask{Task: task})
	}
}

func (r *recorder) namesInAnotherCase() {
	r.ok(&SetSetting{Key: string(UserIgnoreCase), Value: "true"})
	for i, name := range []string{newCapital, "\u0130", "\u212A", "\u1E9E"} {
		id := fmt.Sprint("case", i)
		r.ok(&CreateUserToken{Token: UserToken{
			ID: id, Hash: make([]byte, 32), User: name, Application: DefaultApplication, Expires: StampOf(r.now.Add(time.Hour)),
		}})
		r.ok(&SetSetting{Key: string(SignInRoles), Value: ToUser + name + "=viewer"})

		// Removing a user revokes the tokens of the same name in another case, and giving a role replaces such an entry.
		lower := []string{oldSmall, "i", "k", "ß"}[i]
		r.ok(&PutUser{User: User{Name: lower, Hash: "$argon2id$"}, Role: RoleAuthor}, &RemoveUser{Name: lower})
	}

	for _, space := range []string{"\u0085", "\u00A0", "\u180E", "\u200B", "\u2028", "\u3000", "\uFEFF"} {
		r.try(&PutUser{User: User{Name: "ada" + space, Hash: "$argon2id$"}})
	}
}

func (r *recorder) parsedSettings() {
	for _, setting := range []struct {
		key    string
		values []string
	}{
		{"door.client_key_address", []string{"T", "tRUE", "1", "01", "yes", "fal\u017Fe", "\u3000true\u0085", "\u180Etrue"}},
		{"door.access_log", []string{"ALL", "error\u017F"}},
		{"door.access_log_redact", []string{"a,\u00A0b\u2003, \u200Bc"}},
		{"door.access_log_sample", []string{"+7", "007", "1_0", "0x10", "1e2", "\u0667", "9223372036854775808"}},
		{"door.max_body_bytes", []string{"1\u00A0KiB", "-0", "1.5KiB"}},
		{"door.body_idle_timeout", []string{
			"+5s", ".5m", "5.s", "1.0000000009s", "0.3333333333333333333h", "2000000\u00B5s", "2000000\u03BCs", "1m1m", "1d", "1w", "1S", "1e1s",
			"1 s", "9223372036854775808ns",
		}},
		{"api.allow_networks", []string{
			"10.1.2.3/8", "10.0.0.0/08", "10.0.0.0/+8", "010.0.0.1", "10.1", "::ffff:10.1.2.3", "::ffff:10.1.2.3/104", "::ffff:10.1.2.3/64",
			"FE80::1%eth0", "fe80::1%eth0/64", "2001:0db8:0:0:1:0:0:1", "1:2:3:4:5:6:7::", "::00001", "::10.1.2.3", "[::1]", "::/0",
		}},
		{"site.logo", []string{
			"data:image/png;base64,QQ==", "data:image/png;base64,QR==", "data:image/png;base64,QQ", "data:image/png;base64,Q\r\nQ==",
			"data:image/png;base64,QQ==QQ==", "data:image/png;base64,-_-_",
		}},
	} {
		for _, value := range setting.values {
			r.try(&SetSetting{Key: setting.key, Value: value})
			fmt.Fprintf(&r.log, "%s is %+q\n", setting.key, TextKey(setting.key).In(r.f.View()))
		}
	}
}

// formattedTriggers puts times and durations into rejections.
func (r *recorder) formattedTriggers() {
	for _, trigger := range []Trigger{
		{Kind: TriggerEvery, Every: 1500 * time.Nanosecond},
		{Kind: TriggerEvery, Every: -1 << 63},
		{Kind: TriggerEvery, Start: 1<<63 - 1, End: 1_000_000_100},
	} {
		task := hourlyTask()
		task.Triggers = []Trigger{trigger}
		r.no(&PutTask{Task: task})
	}
}

// TestSourceUsesNoUnpinnedTableOrParser keeps new code from bringing a dependence on the compiler back. See docs/dev/state.md.
func TestSourceUsesNoUnpinnedTableOrParser(t *testing.T) {
	unpinned := []string{
		"unicode.", "strconv.Quote", "strconv.IsPrint", "strconv.IsGraphic", "strconv.Parse", "strconv.Unquote", "time.Parse",
		"time.LoadLocation", "netip.Parse", "url.", "json.", "mail.", "norm.", "idna.", "x509.", "filepath.", "fmt.Sscan",
	}
	for _, name := range []string{"ToLower", "ToUpper", "ToTitle", "EqualFold", "TrimSpace"} {
		unpinned = append(unpinned, "strings."+name, "bytes."+name)
	}
	allowed := []string{
		// TestDecisionsDoNotDependOnTheCompiler pins these.
		"strconv.ParseBool", "strconv.ParseInt", "time.ParseDuration", "netip.ParseAddr", "netip.ParsePrefix",
		// Only readers and proposers reach these.
		"time.Parse", "url.Parse",
	}

	for _, selector := range append(sourceNodes[*ast.SelectorExpr](t, "*.go"), sourceNodes[*ast.SelectorExpr](t, "peer/*.go")...) {
		name := types.ExprString(selector)
		isUnpinned := slices.ContainsFunc(unpinned, func(prefix string) bool { return strings.HasPrefix(name, prefix) })
		splitsAtSpaces := name == "strings.Fields" || name == "strings.FieldsSeq"
		if isUnpinned && !slices.Contains(allowed, name) || splitsAtSpaces {
			t.Errorf("fsm uses %s, whose result can change with the compiler; want package unicode15, or a check by the proposer", name)
		}
	}

	// Which characters %q escapes depends on the compiler, so it must not be used for a text that is stored in a row.
	quote := regexp.MustCompile(`%[-+# 0-9.]*q`)
	for _, call := range sourceNodes[*ast.CallExpr](t, "*.go") {
		name := types.ExprString(call.Fun)
		if name == "refuse" || name == "fmt.Errorf" {
			continue
		}
		for _, arg := range call.Args {
			if format := literalsIn(arg); quote.MatchString(format) {
				t.Errorf("%s gets the format %s; want %%q only in rejections and errors", name, format)
			}
		}
	}
}

// literalsIn returns the literal parts of a concatenation.
func literalsIn(e ast.Expr) string {
	switch e := e.(type) {
	case *ast.BasicLit:
		return e.Value
	case *ast.BinaryExpr:
		return literalsIn(e.X) + literalsIn(e.Y)
	}
	return ""
}
