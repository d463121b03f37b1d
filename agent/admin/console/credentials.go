package console

import (
	"fmt"
	"net/url"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/hint"
	"github.com/ushercluster/usher/agent/engine/apps"
)

// access builds the Credentials page, which lists API tokens, join tokens, user tokens and the secrets that tasks use.
func access(v *request) (*pageModel, error) {
	tokens, err := api.All(v.ctx(), v.api.Tokens)
	if err != nil {
		return nil, err
	}
	joins, err := v.api.JoinTokens(v.ctx(), api.Page(api.MaxPage, ""))
	if err != nil {
		return nil, err
	}
	secrets, err := v.api.Secrets(v.ctx(), api.Page(api.MaxPage, ""))
	if err != nil {
		return nil, err
	}
	users, err := v.api.UserTokens(v.ctx(), api.Page(api.MaxPage, ""))
	if err != nil {
		return nil, err
	}
	valid := 0
	for _, t := range tokens.Items {
		if t.State == api.TokenValid {
			valid++
		}
	}

	people, machines, programs := v.apiTokens(tokens.Items), v.joinTokens(joins.Items), v.userTokens(users.Items)
	people.None, people.Buttons = v.T("No API tokens. Clients such as Prometheus need one."),
		v.buttons(button{Name: v.T("New token"), Href: at("new-token"), Needs: "admin"})
	machines.None, machines.Buttons = v.T("No join tokens. Create one to add a node."),
		v.buttons(button{Name: v.T("Add node"), Href: at("new-join-token"), Needs: "admin"})
	programs.None, programs.Buttons = v.T("No user tokens. A program needs one to access an application that requires sign-in."),
		v.buttons(button{Name: v.T("New user token"), Href: at("new-user-token"), Needs: "admin"})

	sent := table{
		Title: v.T("Secrets"), Note: v.T("for tasks"), Of: v.T("Secret"), Head: []string{v.T("Updated"), v.T("Used by")},
		None:    v.T("No secrets. To use one in a task, write ${secret:NAME} in a header."),
		Buttons: v.buttons(button{Name: v.T("Set secret"), Href: at("set-secret"), Needs: "scheduler"}),
	}
	for _, s := range secrets.Items {
		sent.Rows = append(sent.Rows, row{
			Name: s.Name, Cells: text(v.Day(s.At), strings.Join(s.Tasks, ", ")),
			Buttons: v.buttons(button{
				Name: v.T("Delete"), Href: at("secrets", s.Name, "delete"), Needs: "scheduler", Class: "quiet", Off: len(s.Tasks) > 0,
			}),
		})
	}
	return v.tables(&pageModel{Title: v.T("Credentials"), Lead: v.Count(valid, "One API token is valid.", "%s API tokens are valid.")},
		v.narrow(people), v.narrow(machines), v.narrow(programs), v.narrow(sent)), nil
}

// lifetimes returns the choices for a token's lifetime.
func (v *request) lifetimes() []option {
	return []option{{"24h", v.T("1 day")}, {"720h", v.T("30 days")}, {"2160h", v.T("90 days")}, {"8760h", v.T("1 year")}}
}

// parseLifetime parses the token lifetime selected in the form.
func (v *request) parseLifetime(form url.Values) (api.Duration, error) {
	d, err := time.ParseDuration(form.Get("ttl"))
	if err != nil {
		return 0, &fieldError{"ttl", v.T("Select one of the options.")}
	}
	return api.Duration(d), nil
}

// roles returns the choices for the role of a token or a user, least privileged first.
func (v *request) roles() []option {
	return []option{
		{"viewer", v.T("viewer: read-only access")}, {"runner", v.T("runner: read access, runs tasks")},
		{"author", v.T("author: deploys apps, manages files")},
		{"scheduler", v.T("scheduler: manages tasks")}, {"license", v.T("license: manages licenses and seats")},
		{"operator", v.T("operator: drains nodes, ends sessions, runs tasks")}, {"admin", v.T("admin: full access")},
	}
}

func tokenDialog(v *request) (*dialog, error) {
	return &dialog{
		Title: v.T("New API token"),
		Text:  []string{v.T("The token is shown only once. Until it expires, anyone who has it has the permissions of its role.")},
		Back:  at("access"), Do: v.T("Create token"),
		Fields: []field{
			{Name: "name", Label: v.T("Name"), Hint: "prometheus", Required: true},
			{Name: "role", Label: v.T("Role"), Kind: "select", Options: v.roles()},
			{Name: "ttl", Label: v.T("Valid for"), Kind: "select", Value: "2160h", Options: v.lifetimes()},
			{
				Name: "apps", Label: v.T("Limit to apps"),
				Help: v.T("Names separated by commas. With the role author, the token deploys only these."),
			},
			{
				Name: "documents", Label: v.T("Limit to documents"), Offer: offerKeys, Many: true,
				Help: v.T("Names separated by commas; you can use the wildcards * and ?. Leave empty for all."),
			},
			{Name: "tags", Label: v.T("Limit to node tags"), Offer: offerTags, Many: true},
			{Name: "tasks", Label: v.T("Limit to tasks"), Offer: offerTasks, Many: true},
		},
		Command: command("usher", "token", "create", "NAME", "--role", "viewer"),
	}, nil
}

func newToken(v *request, form url.Values) (*pageModel, error) {
	ttl, err := v.parseLifetime(form)
	if err != nil {
		return nil, err
	}
	spec := api.TokenSpec{
		Name: strings.TrimSpace(form.Get("name")), Role: form.Get("role"), TTL: ttl, Documents: words(form.Get("documents")),
		Tags: words(form.Get("tags")), Tasks: words(form.Get("tasks")),
	}

	for _, app := range words(form.Get("apps")) {
		if err := apps.CheckName(app); err != nil {
			return nil, &fieldError{"apps", sentence(err.Error())}
		}
		if len(spec.Tags)+len(spec.Tasks) > 0 {
			return nil, &fieldError{"apps", v.T("A token that is limited to node tags or tasks cannot access apps.")}
		}
		spec.LimitToApp(app)
	}

	t, err := v.api.CreateToken(v.ctx(), spec)
	return v.secret(v.T("Token for %s", t.Name), v.T("Copy the token now. It will not be shown again."), at("access"), t.Secret), err
}

// secretPage displays a secret, such as a new token, that is shown only once.
type secretPage struct {
	*view
	Text, Back string
	Codes      []string
}

func (v *request) secret(title, text, back string, codes ...string) *pageModel {
	// Disable compression, because the size of a compressed page can leak the secrets in it (BREACH).
	v.r.Header.Del("Accept-Encoding")
	return &pageModel{Title: title, Parts: []string{"secret"}, Data: &secretPage{&v.view, text, back, codes}}
}

func rotateDialog(v *request) (*dialog, error) {
	t, err := v.api.Token(v.ctx(), v.r.PathValue("token"))
	if err != nil {
		return nil, err
	}
	return &dialog{
		Title: v.T("Rotate the token %s?", t.Name),
		Text: []string{v.T("The new token has the same role and scope. " +
			"The old token stays valid for a while so that you can update its clients.")},
		Fields: []field{
			{
				Name: "overlap", Label: v.T("Old token expires"), Kind: "select", Value: "1h",
				Options: []option{{"0s", v.T("now")}, {"1h", v.T("in an hour")}, {"24h", v.T("in a day")}, {"168h", v.T("in a week")}},
			},
			{Name: "ttl", Label: v.T("New token is valid for"), Kind: "select", Value: "2160h", Options: v.lifetimes()},
		},
		Command: command("usher", "token", "rotate", t.ID, "--overlap", "1h"), Do: v.T("Rotate"), Back: at("access"),
	}, nil
}

func rotate(v *request, form url.Values) (*pageModel, error) {
	ttl, err := v.parseLifetime(form)
	if err != nil {
		return nil, err
	}
	overlap, err := time.ParseDuration(form.Get("overlap"))
	if err != nil {
		return nil, &fieldError{"overlap", v.T("Select one of the options.")}
	}
	t, err := v.api.RotateToken(v.ctx(), v.r.PathValue("token"), api.TokenRotation{Overlap: api.Duration(overlap), TTL: ttl})
	return v.secret(v.T("Token for %s", t.Name), v.T("Copy the token now. It will not be shown again."), at("access"), t.Secret), err
}

func revokeDialog(v *request) (*dialog, error) {
	t, err := v.api.Token(v.ctx(), v.r.PathValue("token"))
	if err != nil {
		return nil, err
	}
	q := &dialog{
		Title:   v.T("Revoke the token %s?", t.Name),
		Text:    []string{v.T("All clients that use this token lose access immediately, including browsers that signed in with it.")},
		Command: command("usher", "token", "revoke", t.ID), Do: v.T("Revoke"), Danger: true, Back: at("access"),
	}
	if t.LastUse != nil {
		q.Text = append(q.Text, v.T("It was last used %s, from %s.", v.Ago(t.LastUse.At), t.LastUse.From))
	}
	return q, nil
}

func revoke(v *request, _ url.Values) (*pageModel, error) {
	_, err := v.api.RevokeToken(v.ctx(), v.r.PathValue("token"))
	return redirectTo(at("access")), err
}

func joinTokenDialog(v *request) (*dialog, error) {
	return &dialog{
		Title: v.T("Add node"), Text: []string{v.T("Install usher on the new machine, then run the join command that you create here.")},
		Fields: []field{
			{Name: "uses", Label: v.T("Number of nodes"), Kind: "number", Value: "1"},
			{
				Name: "replace", Label: v.T("Node to replace"),
				Help: v.T("The new machine takes over this node's name and place. Leave empty to add a node."),
			},
		},
		Command: command("usher", "join-token", "create", "--uses", "1"), Do: v.T("Create join command"), Back: at("access"),
	}, nil
}

func newJoinToken(v *request, form url.Values) (*pageModel, error) {
	uses, err := number(v, form, "uses")
	if err != nil {
		return nil, err
	}
	spec := api.JoinTokenSpec{Uses: uses, Replace: strings.TrimSpace(form.Get("replace"))}
	t, err := v.api.CreateJoinToken(v.ctx(), spec)
	join := fmt.Sprintf(hint.Local().SetEnvF, "USHER_JOIN_TOKEN", t.Token) +
		command(append([]string{"usher", "join", "--start"}, t.Contacts...)...)
	text := v.T("Install usher on the new machine and run this command as root or administrator. "+
		"It is valid until %s and will not be shown again.", v.When(t.Expires))

	if spec.Replace != "" {
		losses, _ := v.api.PreviewRemoval(v.ctx(), spec.Replace, api.RemovalSpec{}) // The token's creation has reported any error.
		for _, f := range losses.Files {
			text += " " + sentence(f.Text) + " " + v.T("Its replacement does not get these files.") + " " + sentence(f.Next)
		}
	}
	return v.secret(v.T("Join command"), text, at("nodes"), join), err
}

func revokeJoinDialog(v *request) (*dialog, error) {
	id := v.r.PathValue("token")
	return &dialog{
		Title:   v.T("Revoke this join token?"),
		Text:    []string{v.T("No more nodes can join with this token. Nodes that have already joined are not affected.")},
		Command: command("usher", "join-token", "revoke", id), Do: v.T("Revoke"), Danger: true, Back: at("access"),
	}, nil
}

func revokeJoin(v *request, _ url.Values) (*pageModel, error) {
	_, err := v.api.RevokeJoinToken(v.ctx(), v.r.PathValue("token"))
	return redirectTo(at("access")), err
}

func secretDialog(v *request) (*dialog, error) {
	return &dialog{
		Title: v.T("Set secret"),
		Text:  []string{v.T("The secret is stored encrypted and is never shown. It replaces any secret with the same name.")},
		Fields: []field{
			{Name: "name", Label: v.T("Name"), Hint: "hook", Required: true},
			{Name: "value", Label: v.T("Value"), Kind: "password", Required: true},
		},
		Command: command("usher", "secret", "set", "NAME", "--file", "FILE"), Do: v.T("Save"), Back: at("access"),
	}, nil
}

func setSecret(v *request, form url.Values) (*pageModel, error) {
	_, err := v.api.PutSecret(v.ctx(), strings.TrimSpace(form.Get("name")), form.Get("value"))
	return redirectTo(at("access")), err
}

func deleteSecretDialog(v *request) (*dialog, error) {
	name := v.r.PathValue("secret")
	return &dialog{
		Title: v.T("Delete the secret %s?", name), Text: []string{v.T("No task uses this secret.")},
		Command: command("usher", "secret", "remove", name),
		Do:      v.T("Delete"), Danger: true, Back: at("access"),
	}, nil
}

func deleteSecret(v *request, _ url.Values) (*pageModel, error) {
	return redirectTo(at("access")), v.api.RemoveSecret(v.ctx(), v.r.PathValue("secret"))
}

func userTokenDialog(v *request) (*dialog, error) {
	known, err := v.knownApplications()
	application := v.applicationField(known)
	application.Required = true
	return &dialog{
		Title: v.T("New user token"),
		Text:  []string{v.T("The token is shown only once. Until it expires, anyone who has it can access one application as this user.")},
		Back:  at("access"), Do: v.T("Create token"),
		Fields: []field{
			{Name: "user", Label: v.T("User"), Hint: "ada@corp.example", Required: true},
			{Name: "groups", Label: v.T("Groups"), Help: v.T("One per line. If you leave this empty, a local user's groups apply."), Kind: "area"},
			application,
			{Name: "note", Label: v.T("Note")},
			{Name: "ttl", Label: v.T("Valid for"), Kind: "select", Value: "2160h", Options: v.lifetimes()},
		},
		Command: command("usher", "user-token", "create", "USER", "--application", "NAME"),
	}, err
}

func newUserToken(v *request, form url.Values) (*pageModel, error) {
	ttl, err := v.parseLifetime(form)
	if err != nil {
		return nil, err
	}
	if form.Has("application") && form.Get("application") == "" {
		return nil, &fieldError{"application", v.T("This field is required.")}
	}

	var groups []string // An empty field means a local user's own groups.
	groups = append(groups, lines(form.Get("groups"))...)
	t, err := v.api.CreateUserToken(v.ctx(), api.UserTokenSpec{
		User: form.Get("user"), Groups: groups, Application: strings.TrimSpace(form.Get("application")),
		Note: strings.TrimSpace(form.Get("note")), TTL: ttl,
	})
	return v.secret(v.T("Token for %s", t.User), v.T("Copy the token now. It will not be shown again."), at("access"), t.Secret), err
}

func revokeUserTokenDialog(v *request) (*dialog, error) {
	return &dialog{
		Title:   v.T("Revoke this token?"),
		Text:    []string{v.T("The program that uses this token loses access immediately, and its session ends.")},
		Command: command("usher", "user-token", "revoke", v.r.PathValue("token")), Do: v.T("Revoke"), Danger: true, Back: at("access"),
	}, nil
}

func revokeUserToken(v *request, _ url.Values) (*pageModel, error) {
	_, err := v.api.RevokeUserToken(v.ctx(), v.r.PathValue("token"))
	return redirectTo(at("access")), err
}
