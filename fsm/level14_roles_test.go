package fsm

import "strings"

// localRoles records how a local user's entry in sign_in.roles is written and removed.
func (r *recorder) localRoles(raised bool) {
	put := func(name string, role Role) Command {
		return &PutUser{User: User{Name: name, Hash: "$argon2id$x"}, Role: role}
	}
	expect := func(change Command, want string) {
		r.t.Helper()
		r.ok(change)
		if got := TextKey(SignInRoles).In(r.f.View()); got != want {
			r.t.Errorf("after %+v, the roles are %q, want %q", change, got, want)
		}
	}
	if got := LevelOf(put("kim", RoleAuthor)); got != LevelLocalRoles {
		r.t.Errorf("a user with a role needs level %d, want %d", got, LevelLocalRoles)
	}
	const others = "group:kim=viewer,local:kim=x=admin,other/user:kim=admin"
	const before = "user:kim=admin,local:kim=runner," + others
	r.ok(&SetSetting{Key: string(SignInRoles), Value: before})
	expect(put("kim", ""), before)
	if !raised {
		expect(&RemoveUser{Name: "kim"}, before)
		return
	}
	r.ok(&SetSetting{Key: signInProvider, Value: "corp"})
	expect(put("kim", NoRole), "user:kim=admin,"+others) // The entry belongs to the provider's user.
	r.ok(&UnsetSetting{Key: signInProvider})
	expect(put("kim", RoleAuthor), "local:kim=author,"+others)
	expect(put("kim", NoRole), others)
	expect(put("kim", RoleViewer), "local:kim=viewer,"+others)
	expect(&RemoveUser{Name: "kim"}, others)
	r.no(put("kim", "boss"))
	r.no(put("kim,group:all", RoleAdmin))
	r.ok(&SetSetting{Key: string(SignInRoles), Value: "group:" + strings.Repeat("g", 2030) + "=admin"})
	r.no(put("kim", RoleAuthor))
	if r.f.View().User("kim") != nil {
		r.t.Error("a user whose role was refused exists, want no change")
	}
	r.ok(&UnsetSetting{Key: string(SignInRoles)})
}
