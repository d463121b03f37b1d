package fsm

import (
	"fmt"
	"strings"
)

func (r *recorder) appSecrets() {
	key := r.f.View().DataKeys()[0].ID
	set := func(app, variable string) *SetAppSecret {
		return &SetAppSecret{App: app, Variable: variable, KeyID: key, Sealed: []byte{1}}
	}
	for i := range MaxSecretsPerApp {
		r.ok(set("sales", fmt.Sprint("V", i)))
	}
	r.ok(set("sales", "V0"), set("sales2", "_v"))
	r.no(set("sales", "MORE"), set("a/b", "V"), set("hr", "A=B"), set("hr", "1A"), set("hr", ""), set("hr", "USHER_APP"),
		set("hr", strings.Repeat("V", MaxNameBytes)), &SetAppSecret{App: "hr", Variable: "V"},
		&SetAppSecret{App: "hr", Variable: "V", KeyID: 999, Sealed: []byte{1}},
		&SetAppSecret{App: "hr", Variable: "V", KeyID: key, Sealed: make([]byte, 2*MaxSecretBytes)},
		&SetAppSecret{App: "sales", Variable: "V0", If: 1})
	r.ok(&SetAppSecret{App: "sales", Variable: "V0"}, set("sales", "MORE"))
}
