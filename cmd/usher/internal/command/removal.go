package command

import (
	"context"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
)

// AbandonFilesFlag returns --abandon-files, which Guarded reads.
func AbandonFilesFlag() cli.Flag {
	return BoolFlag("abandon-files", "go ahead even if that takes files out of the cluster that no remaining node has")
}

func (c *Call) abandonsFiles() bool { return c.CLI.Bool("abandon-files") || c.CLI.Bool("force") }

// previewRemoval ignores an error, which the change itself reports.
func (c *Call) previewRemoval(node string) api.Removal {
	preview, _ := c.Request(func(ctx context.Context) (api.Removal, error) {
		return c.API.PreviewRemoval(ctx, node, api.RemovalSpec{})
	})
	return preview
}

// AnnounceRemoval says what the cluster loses if a node is removed. It returns an error if the change will be refused, so that no one
// confirms it in vain. If the preview fails, the command goes on.
func (c *Call) AnnounceRemoval(node string) error {
	preview := c.previewRemoval(node)
	for _, text := range preview.Warnings {
		c.Warn("%s", text)
	}
	return c.AnnounceFiles(preview.Files)
}

// AnnounceReplacement warns of the files that would leave the cluster if another machine replaced a node now.
func (c *Call) AnnounceReplacement(node string) {
	for _, f := range c.previewRemoval(node).Files {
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
