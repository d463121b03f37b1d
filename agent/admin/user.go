package admin

import (
	"fmt"
	"net/http"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

// maxPassword is the longest password, in bytes, that the door's sign-in form accepts.
const maxPassword = 1024

func userRoutes() []route {
	const one = "/v1/users/{user}"
	return []route{
		readRoute("/v1/users", fsm.RoleViewer, "List the local users", listUsers, withTables(fsm.InSignIns), withPages),
		readRoute(one, fsm.RoleViewer, "Show a local user", showUser, withTables(fsm.InSignIns|fsm.InSettings)),
		writeRoute(http.MethodPut, one, fsm.KindPutUser, "Create or update a local user; a new password signs the user out", putUser, withCondition),
		writeRoute(http.MethodDelete, one, fsm.KindRemoveUser, "Remove and sign out a local user", removeUser, withCondition),
	}
}

func listUsers(c *call) (api.List[api.User], error) {
	w, err := c.parsePage()
	if err != nil {
		return api.List[api.User]{}, err
	}
	v, err := c.read()
	if err != nil {
		return api.List[api.User]{}, err
	}
	return listOf(w, v.Users(), func(u *fsm.User) string { return u.Name }, userOf), nil
}

func showUser(c *call) (api.User, error) {
	v, err := c.read()
	if err != nil {
		return api.User{}, err
	}
	return userIn(v, canonicalUser(v, c.r.PathValue("user")))
}

func userIn(v fsm.View, name string) (api.User, error) {
	if row := v.User(name); row != nil {
		return userOf(row), nil
	}
	p := notFound("there is no local user %q", truncate(name, 64))
	p.Next = "run usher user list to see the names"
	return api.User{}, p
}

func userOf(u *fsm.User) api.User {
	return api.User{Row: rowOf(u.Meta), Name: u.Name, Groups: u.Groups, By: u.By, At: u.At.Time()}
}

func putUser(c *call, in api.UserChange) (api.User, error) {
	row := fsm.User{Name: canonicalUser(c.s.cfg.Backend.View(), c.r.PathValue("user")), Groups: in.Groups}
	switch {
	case len(in.Password) > maxPassword:
		return api.User{}, invalid(fmt.Sprintf("a password must be at most %d bytes long", maxPassword), "")
	case in.Password != "":
		var err error
		if row.Hash, err = c.s.cfg.HashPassword(c.ctx, in.Password); err != nil {
			return api.User{}, err
		}
	}
	if _, err := c.propose(&fsm.PutUser{User: row, If: c.condition.match}); err != nil {
		return api.User{}, err
	}
	return userIn(c.view, row.Name)
}

func removeUser(c *call, _ api.Nothing) (api.Nothing, error) {
	_, err := c.propose(&fsm.RemoveUser{Name: canonicalUser(c.s.cfg.Backend.View(), c.r.PathValue("user")), If: c.condition.match})
	return api.Nothing{}, err
}
