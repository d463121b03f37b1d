package command

import (
	"errors"
	"fmt"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

// AbandonFilesFlag returns --abandon-files, which KeepingFiles reads.
func AbandonFilesFlag() cli.Flag {
	return BoolFlag("abandon-files", "go ahead even if that takes files out of the cluster that no remaining node has")
}

func (c *Call) abandonsFiles() bool { return c.CLI.Bool("abandon-files") || c.CLI.Bool("force") }

// AnnounceRemoval says what the cluster loses if a node is removed, or gets other tags. It returns an error if the change will be refused,
// so that no one confirms it in vain. If the preview fails, the command goes on.
func (c *Call) AnnounceRemoval(node string, spec api.RemovalSpec) error {
	ctx, cancel := c.withTimeout()
	defer cancel()
	preview, _ := c.API.PreviewRemoval(ctx, node, spec)

	for _, text := range preview.Warnings {
		c.Warn("%s", text)
	}
	return c.AnnounceFiles(preview.Files)
}

// AnnounceReplacement warns of the files that would leave the cluster if another machine replaced a node now.
func (c *Call) AnnounceReplacement(node string) {
	ctx, cancel := c.withTimeout()
	defer cancel()
	preview, _ := c.API.PreviewRemoval(ctx, node, api.RemovalSpec{}) // The token's creation reports any error.

	for _, f := range preview.Files {
		c.Warn("%s; its replacement does not get them, so before that joins: %s", f.Text, f.Next)
	}
}

// AnnounceFiles is the part of AnnounceRemoval that concerns libraries.
func (c *Call) AnnounceFiles(all []api.SoleFiles) (refusal error) {
	for _, f := range all {
		switch {
		case c.abandonsFiles(), f.Outlook == api.OutlookDown:
			c.Warn("%s", f.Text)
		case f.Outlook == api.OutlookPending: // KeepingFiles shows the progress.
		case refusal == nil:
			refusal = Failed(f.Advice(), "%s", f.Text)
		default:
			c.Warn("%s; %s", f.Text, f.Next)
		}
	}
	return refusal
}

// KeepingFiles makes a change that may take a replica out of a library. write must send its option with the request. While other nodes
// are still getting the replica's files, KeepingFiles shows the progress and repeats the request.
func (c *Call) KeepingFiles(write func(api.Option) error) error {
	files := api.OnlyCopies("")
	if c.abandonsFiles() {
		files = api.OnlyCopies(api.FilesAbandon)
	}

	waited := false
	err := c.PollUntil(func(g *Progress) (bool, error) {
		err := write(files)
		p, ok := errors.AsType[*api.Problem](err)
		if !ok || p.Code != api.CodeFilesPending {
			return true, err
		}

		if !waited {
			fmt.Fprintln(c.Stderr, "waiting until other nodes have the files; stop any program that keeps writing them on the node; "+
				"usher library status NAME shows other delays, and --abandon-files does not wait")
		}
		waited = true
		files = api.OnlyCopies(api.FilesKeep) // A node that fails during the wait may come back, so it must not be removed as dead.
		g.Show("%s", output.Printable(p.Detail))
		return false, nil
	})

	if waited {
		return ExplainInterrupt(err, "the files are still being copied", "run the command again")
	}
	return err
}
