package signin

import (
	"slices"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/admin/internal/statetest"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/fsm"
)

func TestUserGetsTheHighestMatchingRole(t *testing.T) {
	tr := statetest.New()
	tr.Seed(t)
	ada := &pass.Pass{ID: 7, Provider: "corp", Name: "ada@corp.example"}
	ada.NameGroups([]string{grant.Group("Finance"), "bi-admins", grant.Group("/it/ops"), "a=b:c", // Normalize the groups like a door.
		grant.Group("cn=BI Admins,ou=lab"), "a%2cb"})
	for _, c := range []struct {
		name, setting string
		role          fsm.Role
		by            string
	}{
		{"nobody is named", "", "", ""},
		{"by a group", "group:bi-admins=admin", fsm.RoleAdmin, "group:bi-admins=admin"},
		{"by name", "user:ada@corp.example=viewer", fsm.RoleViewer, "user:ada@corp.example=viewer"},
		{"a local user of her name", "local:ada@corp.example=admin", "", ""},
		{"somebody else", "user:eve@corp.example=admin,group:hr=admin", "", ""},
		{"a group in another case", "group:FINANCE=admin", fsm.RoleAdmin, "group:FINANCE=admin"},
		{"a user is no group", "user:finance=admin,group:ada@corp.example=admin", "", ""},
		{"the part of a name", "group:bi=admin,user:ada=admin", "", ""},
		{"the highest, before", "group:bi-admins=admin,group:finance=viewer", fsm.RoleAdmin, "group:bi-admins=admin"},
		{"the highest, behind", "group:finance=viewer,group:bi-admins=admin", fsm.RoleAdmin, "group:bi-admins=admin"},
		{"of equal ones the first", "group:finance=scheduler,group:bi-admins=operator", fsm.RoleScheduler, "group:finance=scheduler"},
		{"of her provider", "corp/group:finance=operator", fsm.RoleOperator, "corp/group:finance=operator"},
		{"of another provider", "other/group:finance=operator,other/user:ada@corp.example=admin", "", ""},
		{"a group that begins with a slash", "group:/it/ops=runner", fsm.RoleRunner, "group:/it/ops=runner"},
		{"the same with its provider", "corp/group:/it/ops=runner", fsm.RoleRunner, "corp/group:/it/ops=runner"},
		{"a distinguished name", "group:CN=BI Admins%2C ou=lab=viewer", fsm.RoleViewer, "group:CN=BI Admins%2C ou=lab=viewer"},
		{"the same short name in another unit", "group:cn=BI Admins%2Cou=groups=admin", "", ""},
		{"an escape in another name", "group:a%2Cb=viewer", fsm.RoleViewer, "group:a%2Cb=viewer"},
		{"a group with signs of ours", "group:a=b:c=license", fsm.RoleLicense, "group:a=b:c=license"},
	} {
		t.Run(c.name, func(t *testing.T) {
			if _, err := grant.Operators(c.setting); err != nil {
				t.Fatal(err)
			}
			tr.Must(t, &fsm.SetSetting{Key: grant.SettingRoles, Value: c.setting})
			if role, by := roleOf(tr.FSM.View(), ada); role != c.role || by != c.by {
				t.Errorf("roleOf = %q by %q, want %q by %q", role, by, c.role, c.by)
			}
		})
	}
}

func TestInvalidRoleSettingIsExplained(t *testing.T) {
	for text, want := range map[string]string{
		"bi-admins=admin":        "use group:NAME=ROLE",
		"group:=admin":           "use group:NAME=ROLE",
		"domain:corp=admin":      "use group:NAME=ROLE",
		"everybody=admin":        "use group:NAME=ROLE",
		"/group:finance=admin":   "use group:NAME=ROLE",
		"group:finance":          "use group:NAME=ROLE",
		"group:cn=a,ou=b=admin":  "write each comma as %2C",
		"group:finance=root":     "use one of viewer, runner",
		"group:finance=":         "use one of viewer, runner",
		"group:a=admin,user:eve": "use group:NAME=ROLE",
	} {
		if _, err := grant.Operators(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Operators(%q) = %v, want %q", text, err, want)
		}
	}
}

func FuzzReadPass(f *testing.F) {
	f.Add((&tokenCookie{TokenProof: rest.TokenProof{ID: "abc"}, signedOut: 1}).appendTo(nil))
	f.Fuzz(func(t *testing.T, b []byte) {
		if p := parseTokenCookie(b); p != nil && !slices.Equal(p.appendTo(nil), b) {
			t.Errorf("parseTokenCookie(%x) = %+v, want a cookie that encodes to the same bytes", b, p)
		}
	})
}
