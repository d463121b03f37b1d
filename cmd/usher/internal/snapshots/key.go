package snapshots

import (
	"crypto/rand"
	"errors"
	"fmt"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm"
)

func keyCommand(p *command.Program) *cli.Command {
	return &cli.Command{
		Name: "key", Usage: "check or replace the recovery key",
		Subcommands: []*cli.Command{
			{
				Name: "show", Usage: "show the ID of the recovery key that opens new snapshots",
				Description: "If you supply a recovery key, the command fails unless it is the current one.",
				Flags:       []cli.Flag{recoveryKeyFlag()},
				Action:      p.Action(command.Exactly(0), keyShow),
			},
			{
				Name: "rotate", Usage: "replace the recovery key with a new one, and print it",
				Description: "Use this if the key is lost or has leaked; the old key is not needed. The new key is the only standard " +
					"output, and is never shown again. Existing snapshots still need the old key.",
				Flags:  []cli.Flag{command.YesFlag()},
				Action: p.Action(command.Exactly(0), keyRotate),
			},
		},
	}
}

// keyResult is what show and rotate print as JSON.
type keyResult struct {
	ID  string `json:"recovery_key_id"`
	Key string `json:"recovery_key,omitempty"` // only from rotate
}

func keyShow(c *command.Call) error {
	row, err := c.Invoke(c.API.Cluster)
	if err != nil {
		return err
	}
	verdict := "this is the current key"
	switch key, err := recoveryKey(c.Ctx, c.Program, c.CLI); {
	case errors.Is(err, pki.ErrNoSecret):
		verdict = "add --recovery-key-file to check it"
	case err != nil:
		return err
	case fsm.RecoveryKeyID(key.Public()) != row.RecoveryKeyID:
		return command.Failed("if the current key is lost, run usher snapshot key rotate",
			"this is key %s, but new snapshots need key %s", fsm.RecoveryKeyID(key.Public()), row.RecoveryKeyID)
	}
	return c.PrintState(keyResult{ID: row.RecoveryKeyID}, row.Meta, func(o *output.Printer) {
		o.Facts("recovery key", row.RecoveryKeyID, "your copy", verdict)
	})
}

// keyRotate replaces the cluster's recovery key. It prints the new key before it sends the public half to the cluster, so no failure can
// leave the cluster with a key that nobody has.
func keyRotate(c *command.Call) error {
	old, err := c.Invoke(c.API.Cluster)
	if err != nil {
		return err
	}
	if err := c.Confirm("replace recovery key %s of cluster %s, so that it opens no later snapshot", old.RecoveryKeyID, old.Name); err != nil {
		return err
	}
	key, err := pki.NewRecoveryKey(rand.Reader)
	if err != nil {
		return err
	}
	out := keyResult{fsm.RecoveryKeyID(key.Public()), key.Reveal()}
	if err := c.Print(out, func(o *output.Printer) { o.Line("%s", out.Key) }); err != nil {
		return command.Failed("run the command again with a writable standard output", "the recovery key is unchanged: %w", err)
	}
	change := api.RecoveryKeyChange{PublicKey: key.Public(), Replaces: old.RecoveryKeyID}
	if _, err := c.InvokeWith(c.API.RotateRecoveryKey, change); err != nil {
		return command.NewFailure(c.Explain(err).Code, fmt.Errorf("the cluster has not confirmed the new key %s: %w", out.ID, err),
			"keep both keys; usher snapshot key show tells you which one is in use")
	}
	fmt.Fprintf(c.Stderr, "new snapshots need the printed key, %s; existing ones still need key %s\n"+
		"next: store the new key in a safe place outside these machines\n", out.ID, old.RecoveryKeyID)
	return nil
}
