package removal

import (
	"slices"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/admin/safeguard"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

// mayEndReplica reports whether a change of the configuration can take a replica out of a library.
func mayEndReplica(cmd fsm.Command) bool {
	switch cmd := cmd.(type) {
	case *fsm.UpdateNode:
		return cmd.Tags != nil
	case *fsm.PutLibrary, *fsm.PutOneWriterLibrary, *fsm.PutExpiringLibrary:
		return true
	}
	return false
}

// Judge implements rest.Check for changes of tags.
func (k Checker) Judge(c *rest.Call, t safeguard.Trial, verdict *safeguard.Verdict) error {
	if !slices.ContainsFunc(t.Commands, mayEndReplica) {
		return nil
	}

	lost := k.Check(c, t.Before, t.Commands)
	verdict.Files = lost.Files
	verdict.Add(slices.Concat(fileCautions(c, lost.Files), t.Losses(lost.Warnings))...)

	// A caller who gives up files in advance still learns which they are. A file's plan has a field for them.
	for _, f := range lost.Files {
		if c.Accepts(api.CodeFilesStranded) && !t.IsFile {
			verdict.Add(safeguard.Warning(f.Text)...)
		}
	}
	return nil
}

// GuardNode returns a problem if the removal of a node would take files out of the cluster without the caller's consent.
func (k Checker) GuardNode(c *rest.Call, remove fsm.Command) error {
	if c.Accepts(api.CodeFilesStranded) {
		return nil
	}
	v, err := c.Read()
	if err != nil {
		return err
	}

	c.Caution(fileCautions(c, k.Check(c, v, []fsm.Command{remove}).Files)...)
	return c.RequireConsent()
}

func fileCautions(c *rest.Call, all []api.SoleFiles) (out []api.Caution) {
	for _, f := range all {
		switch {
		case f.Outlook == api.OutlookPending:
			out = append(out, api.Caution{Kind: api.CodeFilesPending, Text: f.Text, Next: f.Advice(), Action: f.Action})
		case f.Outlook == api.OutlookStranded, !c.Accepts(rest.FilesOfDownNode):
			out = append(out, api.Caution{Kind: api.CodeFilesStranded, Text: f.Text, Ask: api.AskAlways, Next: f.Advice(), Action: f.Action})
		}
	}
	return out
}
