package console

import (
	"cmp"
	"net/url"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

// access says who may come in: people and programs by API tokens, machines by join tokens, programs at the door by those of users; and which secrets tasks send.
func access(v *visit) (*sheet, error) {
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
	programs, err := userTokens(v)
	if err != nil {
		return nil, err
	}
	people := table{
		Title: v.T("API tokens"), Note: v.T("for people and programs"), Of: v.T("Token"), Head: []string{v.T("Role"), v.T("Good until"), v.T("Last used")},
		None: v.T("There is none. Programs such as Prometheus need one."), Acts: v.acts(act{Name: v.T("New token"), Href: at("new-token"), Needs: "admin"}),
	}
	valid := 0
	for _, t := range tokens.Items {
		if t.State != api.TokenValid {
			continue
		}
		valid++
		used := cell{Text: v.T("not known")}
		if t.LastUse != nil {
			used = cell{Text: v.Ago(t.LastUse.At), More: t.LastUse.From}
		}
		ends := cell{Text: cmp.Or(v.Day(t.Expires), v.T("for ever"))}
		if t.EndsSoon(v.Now) {
			ends.Mark, ends.Text = mark{"warn", "warn", ends.Text}, ""
		}
		people.Rows = append(people.Rows, row{
			Name: t.Name, More: t.ID, Cells: []cell{{Text: t.Role, More: strings.Join(append(append(t.Documents, t.Tags...), t.Tasks...), ", ")}, ends, used},
			Acts: v.acts(act{Name: v.T("Rotate"), Href: at("tokens", t.ID, "rotate"), Needs: "admin", Colour: "quiet"}, act{Name: v.T("Revoke"), Href: at("tokens", t.ID, "revoke"), Needs: "admin", Colour: "quiet"}),
		})
	}
	machines := table{
		Title: v.T("Join tokens"), Note: v.T("for new machines"), Of: v.T("Token"), Head: []string{v.T("Machines"), v.T("Good until")},
		None: v.T("There is none. Make one to add a machine."), Acts: v.acts(act{Name: v.T("Add a machine"), Href: at("new-join-token"), Needs: "admin"}),
	}
	for _, t := range joins.Items {
		if t.State == api.TokenValid {
			machines.Rows = append(machines.Rows, row{
				Name: t.ID, Cells: text(v.T("%d of %d", t.Used, t.Uses), v.When(t.Expires)),
				Acts: v.acts(act{Name: v.T("Revoke"), Href: at("join-tokens", t.ID, "revoke"), Needs: "admin", Colour: "quiet"}),
			})
		}
	}
	sent := table{
		Title: v.T("Secrets"), Note: v.T("that tasks send"), Of: v.T("Secret"), Head: []string{v.T("Set"), v.T("Sent by")},
		None: v.T("There is none. A task sends one in place of ${secret:NAME} in a header."), Acts: v.acts(act{Name: v.T("Set a secret"), Href: at("set-secret"), Needs: "scheduler"}),
	}
	for _, s := range secrets.Items {
		sent.Rows = append(sent.Rows, row{
			Name: s.Name, Cells: text(v.Day(s.At), strings.Join(s.Tasks, ", ")),
			Acts: v.acts(act{Name: v.T("Delete"), Href: at("secrets", s.Name, "delete"), Needs: "scheduler", Colour: "quiet", Off: len(s.Tasks) > 0}),
		})
	}
	return v.tables(&sheet{Title: v.T("Access"), Lead: v.Count(valid, "One API token is good.", "%s API tokens are good.")}, v.narrow(people), v.narrow(machines), v.narrow(programs), v.narrow(sent)), nil
}

// lives are for how long something can be good.
func (v *visit) lives() []option {
	return []option{{"24h", v.T("a day")}, {"720h", v.T("30 days")}, {"2160h", v.T("90 days")}, {"8760h", v.T("a year")}}
}

// life reads one of lives.
func (v *visit) life(form url.Values) (api.Duration, error) {
	d, err := time.ParseDuration(form.Get("ttl"))
	if err != nil {
		return 0, &fieldError{"ttl", v.T("Choose one of these.")}
	}
	return api.Duration(d), nil
}

// roles of tokens, the least first.
func (v *visit) roles() []option {
	return []option{
		{"viewer", v.T("viewer: sees all, changes nothing")}, {"runner", v.T("runner: runs tasks, too")}, {"author", v.T("author: changes files of libraries")},
		{"scheduler", v.T("scheduler: makes tasks")}, {"license", v.T("license: applies licenses, gives seats")}, {"operator", v.T("operator: drains nodes, ends sessions, runs tasks")}, {"admin", v.T("admin: everything")},
	}
}

func askToken(v *visit) (*question, error) {
	return &question{
		Title: v.T("New API token"), Text: []string{v.T("It is shown once. Whoever has it may do what its role says, until it ends.")}, Back: at("access"), Do: v.T("Make it"),
		Fields: []field{
			{Name: "name", Label: v.T("For whom or what"), Hint: "prometheus", Must: true},
			{Name: "role", Label: v.T("Role"), Kind: "select", Options: v.roles()},
			{Name: "ttl", Label: v.T("Good for"), Kind: "select", Value: "2160h", Options: v.lives()},
			{Name: "documents", Label: v.T("Only documents"), Help: v.T("Patterns with * and ?, separated by commas. Empty: all.")},
			{Name: "tags", Label: v.T("Only nodes with the tags")},
			{Name: "tasks", Label: v.T("Only tasks")},
		},
		Command: command("usher", "token", "create", "NAME", "--role", "viewer"),
	}, nil
}

func newToken(v *visit, form url.Values) (*sheet, error) {
	ttl, err := v.life(form)
	if err != nil {
		return nil, err
	}
	t, err := v.api.CreateToken(v.ctx(), api.TokenSpec{
		Name: strings.TrimSpace(form.Get("name")), Role: form.Get("role"), TTL: ttl, Documents: words(form.Get("documents")), Tags: words(form.Get("tags")), Tasks: words(form.Get("tasks")),
	})
	return v.secret(v.T("The token of %s", t.Name), v.T("Copy it now: it is never shown again."), at("access"), t.Secret), err
}

// secretPage shows what is shown once.
type secretPage struct {
	*visit
	Text, Back string
	Codes      []string
}

func (v *visit) secret(title, text, back string, codes ...string) *sheet {
	v.r.Header.Del("Accept-Encoding") // the length of a compressed page tells of secrets in it (BREACH)
	return &sheet{Title: title, Parts: []string{"secret"}, Data: &secretPage{v, text, back, codes}}
}

func askRotate(v *visit) (*question, error) {
	t, err := v.api.Token(v.ctx(), v.r.PathValue("token"))
	if err != nil {
		return nil, err
	}
	return &question{
		Title: v.T("Replace the token of %s?", t.Name), Text: []string{v.T("The new one has the same role and limits. The old one stays good for a while, so that you can bring the new one to where it is used.")},
		Fields: []field{
			{Name: "overlap", Label: v.T("The old one ends"), Kind: "select", Value: "1h", Options: []option{{"0s", v.T("now")}, {"1h", v.T("in an hour")}, {"24h", v.T("in a day")}, {"168h", v.T("in a week")}}},
			{Name: "ttl", Label: v.T("The new one is good for"), Kind: "select", Value: "2160h", Options: v.lives()},
		},
		Command: command("usher", "token", "rotate", t.ID, "--overlap", "1h"), Do: v.T("Replace it"), Leave: v.T("Keep it"), Back: at("access"),
	}, nil
}

func rotate(v *visit, form url.Values) (*sheet, error) {
	ttl, err := v.life(form)
	if err != nil {
		return nil, err
	}
	overlap, err := time.ParseDuration(form.Get("overlap"))
	if err != nil {
		return nil, &fieldError{"overlap", v.T("Choose one of these.")}
	}
	t, err := v.api.RotateToken(v.ctx(), v.r.PathValue("token"), api.TokenRotation{Overlap: api.Duration(overlap), TTL: ttl})
	return v.secret(v.T("The token of %s", t.Name), v.T("Copy it now: it is never shown again."), at("access"), t.Secret), err
}

func askRevoke(v *visit) (*question, error) {
	t, err := v.api.Token(v.ctx(), v.r.PathValue("token"))
	if err != nil {
		return nil, err
	}
	q := &question{
		Title: v.T("Revoke the token of %s?", t.Name), Text: []string{v.T("Whoever uses it is out at once, browsers that signed in with it, too.")},
		Command: command("usher", "token", "revoke", t.ID), Do: v.T("Revoke it"), Leave: v.T("Keep it"), Danger: true, Back: at("access"),
	}
	if t.LastUse != nil {
		q.Text = append(q.Text, v.T("It was last used %s, from %s.", v.Ago(t.LastUse.At), t.LastUse.From))
	}
	return q, nil
}

func revoke(v *visit, _ url.Values) (*sheet, error) {
	_, err := v.api.RevokeToken(v.ctx(), v.r.PathValue("token"))
	return goTo(at("access")), err
}

func askJoinToken(v *visit) (*question, error) {
	return &question{
		Title: v.T("Add a machine"), Text: []string{v.T("Install usher on it. You get a command that lets it join.")},
		Fields: []field{
			{Name: "uses", Label: v.T("How many machines"), Kind: "number", Value: "1"},
			{Name: "replace", Label: v.T("In place of"), Help: v.T("The node whose place and name it takes. Empty: it is a new one.")},
		},
		Command: command("usher", "join-token", "create", "--uses", "1"), Do: v.T("Show the command"), Back: at("access"),
	}, nil
}

func newJoinToken(v *visit, form url.Values) (*sheet, error) {
	uses, err := number(v, form, "uses")
	if err != nil {
		return nil, err
	}
	t, err := v.api.CreateJoinToken(v.ctx(), api.JoinTokenSpec{Uses: uses, Replace: strings.TrimSpace(form.Get("replace"))})
	join := "USHER_JOIN_TOKEN=" + t.Token + " " + command(append([]string{"usher", "join"}, t.Contacts...)...) + " && systemctl enable --now usher"
	return v.secret(v.T("On the new machine"), v.T("Run this there as root, after installing usher. It is good until %s, and never shown again.", v.When(t.Expires)), at("nodes"), join), err
}

func askRevokeJoin(v *visit) (*question, error) {
	id := v.r.PathValue("token")
	return &question{
		Title: v.T("Revoke this join token?"), Text: []string{v.T("No further machine joins with it. Those that did stay.")},
		Command: command("usher", "join-token", "revoke", id), Do: v.T("Revoke it"), Leave: v.T("Keep it"), Danger: true, Back: at("access"),
	}, nil
}

func revokeJoin(v *visit, _ url.Values) (*sheet, error) {
	_, err := v.api.RevokeJoinToken(v.ctx(), v.r.PathValue("token"))
	return goTo(at("access")), err
}

func askSecret(v *visit) (*question, error) {
	return &question{
		Title: v.T("Set a secret"), Text: []string{v.T("The cluster keeps it encrypted and never shows it. One of that name is replaced.")},
		Fields:  []field{{Name: "name", Label: v.T("Name"), Hint: "hook", Must: true}, {Name: "value", Label: v.T("Value"), Kind: "password", Must: true}},
		Command: command("usher", "secret", "set", "NAME", "--file", "FILE"), Do: v.T("Set it"), Back: at("access"),
	}, nil
}

func setSecret(v *visit, form url.Values) (*sheet, error) {
	_, err := v.api.PutSecret(v.ctx(), strings.TrimSpace(form.Get("name")), form.Get("value"))
	return goTo(at("access")), err
}

func askDeleteSecret(v *visit) (*question, error) {
	name := v.r.PathValue("secret")
	return &question{
		Title: v.T("Delete the secret %s?", name), Text: []string{v.T("No task sends it.")}, Command: command("usher", "secret", "remove", name),
		Do: v.T("Delete it"), Leave: v.T("Keep it"), Danger: true, Back: at("access"),
	}, nil
}

func deleteSecret(v *visit, _ url.Values) (*sheet, error) {
	return goTo(at("access")), v.api.RemoveSecret(v.ctx(), v.r.PathValue("secret"))
}
