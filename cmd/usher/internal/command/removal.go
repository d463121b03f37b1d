package command

import (
	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
)

// AbandonFilesFlag returns --abandon-files, which Guarded reads.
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
		c.caution(api.Caution{Text: text})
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
		case f.Outlook == api.OutlookPending: // Guarded shows the progress.
		case refusal == nil:
			refusal = Failed(f.Advice(), "%s", f.Text)
		default:
			c.Warn("%s; %s", f.Text, f.Next)
		}
	}
	return refusal
}
