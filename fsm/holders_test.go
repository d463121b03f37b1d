package fsm

import (
	"fmt"
	"maps"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// addTextFields adds the fields of a type that can hold a name, as TYPE.FIELD. Types such as peer.ID cannot.
func addTextFields(found map[string]bool, of reflect.Type, field string) {
	switch of.Kind() {
	case reflect.Pointer, reflect.Slice, reflect.Array:
		addTextFields(found, of.Elem(), field)
	case reflect.Map:
		addTextFields(found, of.Key(), field)
		addTextFields(found, of.Elem(), field)
	case reflect.Struct:
		for f := range of.Fields() {
			if of == reflect.TypeFor[Pair]() {
				found[field] = true
			} else if f.IsExported() {
				addTextFields(found, f.Type, of.Name()+"."+f.Name)
			}
		}
	default:
		if of == reflect.TypeFor[string]() {
			found[field] = true
		}
	}
}

// A field's name does not show whether it holds that of a user, so each one that has text must be in the list.
// agent/clustertest tries the fields that end with their holder.
func TestEveryFieldThatCanNameAHolderIsClassified(t *testing.T) {
	fields := map[string]bool{}
	for _, table := range tables() {
		addTextFields(fields, reflect.TypeOf(table.make()), "")
	}

	const list = "testdata/holders.txt"
	text, err := os.ReadFile(list)
	testkit.OK(t, err)
	for line := range strings.Lines(string(text)) {
		line, _, _ = strings.Cut(line, "#")
		words := strings.Fields(line)
		if len(words) == 0 {
			continue
		}

		if !slices.Contains([]string{"ends-with-user", "ends-with-app", "listed", "history", "other"}, words[0]) {
			t.Errorf("%s has the unknown class %s", list, words[0])
		}
		for _, field := range words[1:] {
			if !fields[field] {
				t.Errorf("%s has %s twice, or no table has that field", list, field)
			}
			delete(fields, field)
		}
	}

	if len(fields) > 0 {
		t.Errorf("add these fields to %s: %s", list, strings.Join(slices.Sorted(maps.Keys(fields)), " "))
	}
}

// holders ends the join token and a token's group of a user, and the tokens and the secret of an app.
func (r *recorder) holders(when string, raised bool) {
	name, hash, expires := "holder-"+when, make([]byte, 32), StampOf(r.now.Add(time.Hour))
	expect := func(what string, got, want bool) {
		if got != want {
			r.t.Errorf("%s level 17, %s: %t, want %t", when, what, got, want)
		}
	}
	admits := func() bool { return r.f.View().CheckJoinToken("join-"+when, "", nil, StampOf(r.now)) == nil }

	r.ok(
		&PutUser{User: User{Name: name, Hash: "$argon2id$", Groups: []string{"a", "b"}}},
		&CreateJoinToken{ID: "join-" + when, Hash: hash, Uses: 1, Expires: expires},
		&CreateUserToken{Token: UserToken{
			ID: name, Hash: hash, User: name, Groups: []string{"a", "b"}, Application: DefaultApplication, Expires: expires,
		}},
	)
	r.ok(&PutUser{User: User{Name: name}, Disabled: new(true), Suspend: []string{"join-" + when}, TokenGroups: []Pair{{name, "a"}}})
	expect("the token has lost one group", slices.Equal(r.f.View().UserToken(name).Groups, []string{"b"}), raised)
	expect("the join token is suspended", !admits(), raised)
	r.ok(&PutUser{User: User{Name: name}, Disabled: new(false)})
	expect("the join token is valid again", admits(), true)
	r.ok(&RemoveUser{Name: name, Tokens: []string{"join-" + when}})
	expect("the join token is revoked", !admits(), raised)

	scopes := [][]string{
		{"apps/" + name + "/*", "apps:" + name, "app-data/" + name + "/x"}, {"apps/" + name + "/*", "apps:hr"}, {"apps/" + name + "*"}, nil,
	}
	for i, scope := range scopes {
		r.ok(&IssueToken{ID: fmt.Sprint(name, i), Name: "ci", Hash: hash, Role: RoleAuthor, Documents: scope})
	}
	r.ok(&SetAppSecret{App: name, Variable: "KEY", KeyID: r.f.View().DataKeys()[0].ID, Sealed: []byte("sealed")}, &RemoveAppGrants{App: name})
	expect("the app's secret is deleted", len(r.f.View().Secrets(AppSecret(name, ""))) == 0, raised)
	for i, scope := range scopes {
		expect(fmt.Sprint("the token for ", scope, " is revoked"), r.f.View().Token(fmt.Sprint(name, i)).Revoked != 0, raised && i == 0)
	}
}
