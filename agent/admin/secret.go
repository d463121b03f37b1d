package admin

import (
	"fmt"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

func listSecrets(c *call) (api.List[api.Secret], error) {
	w, err := c.parsePage()
	if err != nil {
		return api.List[api.Secret]{}, err
	}
	v, err := c.read()
	if err != nil {
		return api.List[api.Secret]{}, err
	}
	users := map[string][]string{}
	for _, t := range v.Tasks() {
		for _, name := range t.Call.Secrets() {
			users[name] = append(users[name], t.Name)
		}
	}
	rows := v.Secrets(fsm.TaskSecret(""))
	return listOf(w, rows, secretName, func(s *fsm.Secret) api.Secret { return secretOf(s, users) }), nil
}

func secretName(s *fsm.Secret) string { return strings.TrimPrefix(s.Name, fsm.TaskSecret("")) }

func secretOf(s *fsm.Secret, users map[string][]string) api.Secret {
	return api.Secret{Row: rowOf(s.Meta), Name: secretName(s), At: s.At.Time(), Tasks: list(users[secretName(s)])}
}

// putSecret encrypts the value before it leaves this node, so the Raft log never contains the plaintext.
func putSecret(c *call, in api.SecretValue) (api.Secret, error) {
	name := c.r.PathValue("name")
	if len(in.Value) == 0 || len(in.Value) > fsm.MaxSecretBytes || strings.ContainsAny(in.Value, "\r\n\x00") {
		return api.Secret{}, invalid(fmt.Sprintf("a secret must be one line of 1 to %d bytes", fsm.MaxSecretBytes), "")
	}
	keyID, sealed, err := c.s.cfg.Seal(fsm.TaskSecret(name), []byte(in.Value))
	if err != nil {
		return api.Secret{}, err
	}
	if _, err := c.propose(&fsm.SealTaskSecret{Name: name, KeyID: keyID, Sealed: sealed, If: c.condition.match}); err != nil {
		return api.Secret{}, err
	}
	row := c.view.Secret(fsm.TaskSecret(name))
	if row == nil {
		return api.Secret{}, notFound("secret %s has been removed in the meantime", truncate(name, 64))
	}
	return secretOf(row, nil), nil
}

func removeSecret(c *call, _ api.Nothing) (api.Nothing, error) {
	_, err := c.propose(&fsm.ForgetTaskSecret{Name: c.r.PathValue("name"), If: c.condition.match})
	return api.Nothing{}, err
}
