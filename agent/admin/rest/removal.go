package rest

import (
	"net/http"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

// mayEndReplica reports whether a command can take a replica out of a library.
func mayEndReplica(cmd fsm.Command) bool {
	switch cmd := cmd.(type) {
	case *fsm.UpdateNode:
		return cmd.Tags != nil
	case *fsm.RemoveNode, *fsm.PutLibrary, *fsm.PutOneWriterLibrary, *fsm.PutExpiringLibrary:
		return true
	}
	return false
}

// Removal predicts what the cluster in the state v would lose by commands that remove a node or change tags.
func (c *Call) Removal(v fsm.View, commands ...fsm.Command) api.Removal {
	if c.s.cfg.Removal == nil || !slices.ContainsFunc(commands, mayEndReplica) {
		return api.Removal{}
	}

	defer c.RestartTimeout() // Nodes that do not respond must not use up the time for the change.
	return c.s.cfg.Removal(c, v, commands)
}

// GuardFiles returns a problem if commands would take files out of the cluster without the caller's consent: see api.HeaderFiles.
func (c *Call) GuardFiles(commands ...fsm.Command) error {
	consent := c.Request.Header.Get(api.HeaderFiles)
	switch {
	case consent == api.FilesAbandon, !slices.ContainsFunc(commands, mayEndReplica):
		return nil
	case consent != "" && consent != api.FilesKeep:
		return Malformed(api.HeaderFiles+" is malformed", "use "+api.FilesAbandon+" or "+api.FilesKeep)
	}

	v, err := c.Read()
	if err != nil {
		return err
	}

	var stranded, pending []api.SoleFiles
	for _, f := range c.Removal(v, commands...).Files {
		switch {
		case f.Outlook == api.OutlookPending:
			pending = append(pending, f)
		case f.Outlook == api.OutlookStranded, consent == api.FilesKeep:
			stranded = append(stranded, f)
		}
	}

	// Waiting for one library is pointless while another prevents the change.
	if len(stranded) > 0 {
		return filesProblem(api.CodeFilesStranded, stranded)
	}
	if len(pending) > 0 {
		p := filesProblem(api.CodeFilesPending, pending)
		p.RetryAfter = 1
		return p
	}
	return nil
}

// filesProblem describes the first of the files, and names the other libraries.
func filesProblem(code api.Code, all []api.SoleFiles) *api.Problem {
	var others []string
	for _, f := range all {
		if f.Library != all[0].Library && !slices.Contains(others, f.Library) {
			others = append(others, f.Library)
		}
	}

	detail := all[0].Text
	if len(others) > 0 {
		detail += " (also affected: " + strings.Join(others, ", ") + ")"
	}
	return NewProblem(http.StatusConflict, code, detail, all[0].Advice())
}
