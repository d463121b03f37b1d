package assertion

import "testing"

func TestNames(t *testing.T) {
	domains := []string{"corp.example=CORP", "Sub.Corp.example = SUB"}
	for _, c := range []struct{ template, user, want string }{
		{"{user}", "ada@corp.example", "ada@corp.example"}, {"{user}", `CORP\ada`, `CORP\ada`}, {"{user}", "Zoë", "Zoë"},
		{`{domain}\{name}`, "ada@corp.example", `CORP\ada`}, {`{domain}\{name}`, "ada@CORP.example", `CORP\ada`}, {`{domain}\{name}`, `CORP\ada`, `CORP\ada`},
		{`{domain}\{name}`, "ada@sub.corp.example", `SUB\ada`}, {`{domain}\{name}`, "ada@evil.example", `evil.example\ada`},
		{`{domain}\{name}`, "ada", ""}, {`{domain}\{name}`, "ada@", ""}, {`{domain}\{name}`, "@corp.example", ""}, {`{domain}\{name}`, `\ada`, ""},
		{`{domain}\{name}`, "a@b@corp.example", `CORP\a@b`}, {`{domain}\{name}`, `CORP\ada@corp.example`, `CORP\ada@corp.example`},
		{`CORP\{name}`, "ada@corp.example", `CORP\ada`}, {`CORP\{name}`, "ada", `CORP\ada`},
		{"{name}", "{domain}@corp.example", "{domain}"}, {"{domain}/{name}", "{name}@{user}", "{user}/{name}"},
	} {
		n, err := ParseNaming(c.template, domains)
		if err != nil {
			t.Fatalf("%s: %v", c.template, err)
		}
		if got := n.Name(c.user); got != c.want {
			t.Errorf("%s: %s is called %q, want %q", c.template, c.user, got, c.want)
		}
	}
	if got := (Naming{}).Name("ada"); got != "" {
		t.Errorf("without a template: %q", got)
	}
}

func TestBadNaming(t *testing.T) {
	for _, template := range []string{"", "ada", "{domain}", "{mail}", "{user", "user}", "{user}\r\nX: y", "{{user}}", "{name}\xff"} {
		if _, err := ParseNaming(template, nil); err == nil {
			t.Errorf("%q is taken", template)
		}
	}
	for _, domains := range [][]string{{"corp"}, {"=A"}, {"a="}, {"a=B", "A=C"}, {"a=B\nC"}} {
		if _, err := ParseNaming("{user}", domains); err == nil {
			t.Errorf("%q is taken", domains)
		}
	}
}
