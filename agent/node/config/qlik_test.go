package config

import (
	"strings"
	"testing"
)

func TestInvalidQlikSettingsAreReportedByKey(t *testing.T) {
	for q, want := range map[Qlik]string{
		{Hook: "127.0.0.1:14750"}: "",
		{Hook: ":14750"}:          "qlik_hook",
		{Management: "http://qms:4799", User: "u", PasswordFile: "p"}: "",
		{Management: "qms:4799", User: "u", PasswordFile: "p"}:        "qlikview_management",
		{Management: "http://u:secret@qms"}:                           "qlikview_management qlikview_user qlikview_password_file",
	} {
		var v validator
		v.qlik(q)
		var keys []string
		for _, p := range v.problems {
			keys = append(keys, strings.TrimPrefix(p.Key, "engine."))
		}
		if got := strings.Join(keys, " "); got != want {
			t.Errorf("%+v: problems with %q, want %q", q, got, want)
		}
	}
}
