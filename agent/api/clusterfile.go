package api

import (
	"context"
	"net/http"
)

// MaxClusterFile is the size limit of a cluster file in bytes.
const MaxClusterFile = 40 << 20

// ClusterFile is the cluster's configuration, with references instead of secrets.
type ClusterFile struct {
	Meta
	YAML string `json:"yaml"`
}

// ClusterApply is the body of POST /v1/cluster/apply.
type ClusterApply struct {
	File        []byte            `json:"file"`                   // YAML or JSON, in UTF-8 or UTF-16
	Secrets     map[string]string `json:"secrets,omitempty"`      // the value of each ${secret:NAME}; if absent, the stored one stays
	KeepSecrets bool              `json:"keep_secrets,omitempty"` // use Secrets only where the cluster has no value
	Prune       bool              `json:"prune,omitempty"`        // remove what the file's sections do not list
	DryRun      bool              `json:"dry_run,omitempty"`
	// Version is the ClusterPlan.Version of a dry run. If it is set, the request fails if the configuration has changed since.
	Version string `json:"version,omitempty"`
}

// ClusterPlan is the difference between a cluster file and the cluster.
type ClusterPlan struct {
	Meta
	Version  string          `json:"version"` // the version of the configuration that was compared
	Changes  []ClusterChange `json:"changes"`
	Kept     []ClusterObject `json:"kept,omitempty"`   // what the file's sections omit, and the cluster keeps
	Widens   []Widening      `json:"widens,omitempty"` // if there are any, the changes need WidenAllow
	Warnings []string        `json:"warnings,omitempty"`
	Ends     Endings         `json:"ends,omitzero"`   // only for a dry run with HeaderAnnounce
	Files    []SoleFiles     `json:"files,omitempty"` // only for a dry run; see HeaderFiles
	Applied  bool            `json:"applied"`
}

// ClusterObject names an object of the configuration.
type ClusterObject struct {
	Kind string `json:"kind"` // the file's section, such as grants
	Name string `json:"name"`
}

// Actions of a ClusterChange.
const (
	ChangeAdd    = "add"
	ChangeUpdate = "update"
	ChangeRemove = "remove"
)

// ClusterChange is the difference in one object.
type ClusterChange struct {
	Kind   string        `json:"kind"` // the file's section, such as grants
	Name   string        `json:"name"`
	Action string        `json:"action"`
	Fields []FieldChange `json:"fields,omitempty"`
}

// FieldChange is the difference in one field, as text for people. An absent value is empty.
type FieldChange struct {
	Field  string `json:"field"`
	Before string `json:"before,omitempty"`
	After  string `json:"after,omitempty"`
}

// ExportCluster returns the cluster's configuration.
func (c *Client) ExportCluster(ctx context.Context, opts ...Option) (ClusterFile, error) {
	return c.get[ClusterFile](ctx, "/v1/cluster/export", opts)
}

// ApplyCluster adds and changes what a file describes. It makes all changes at once, or none.
func (c *Client) ApplyCluster(ctx context.Context, in ClusterApply, opts ...Option) (ClusterPlan, error) {
	return c.exchange[ClusterPlan](ctx, http.MethodPost, "/v1/cluster/apply", in, opts)
}
