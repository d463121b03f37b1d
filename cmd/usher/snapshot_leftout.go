package main

import (
	"cmp"
	"maps"
	"slices"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

// omission is a difference between a snapshot and the running cluster that restore --over does not undo.
type omission struct {
	What string `json:"what"`
	Name string `json:"name"`
	Why  string `json:"why"`
}

const onlyInFile = "only in the file"

// omittedRows lists the differences between a snapshot and the cluster in everything but settings and tasks, none of which is
// restored.
func (c *call) omittedRows(v fsm.View) ([]omission, error) {
	var out []omission
	var errs []error
	add := func(found []omission, err error) {
		if out = append(out, found...); !isCode(err, api.CodeNotFound) { // an older agent lacks some of these lists
			errs = append(errs, err)
		}
	}
	add(differingRows(c, "application", c.api.Applications, v.Applications(),
		func(r api.Application) (string, uint64) { return r.Name, r.Modified }, func(r *fsm.Application) (string, uint64) { return r.Name, r.Modified }))
	add(differingRows(c, "grant", c.api.Grants, v.Grants(),
		func(r api.Grant) (string, uint64) { return r.Name, r.Modified }, func(r *fsm.Grant) (string, uint64) { return r.Name, r.Modified }))
	add(differingRows(c, "rule", c.api.Rules, v.Rules(),
		func(r api.Rule) (string, uint64) { return r.Name, r.Modified }, func(r *fsm.Rule) (string, uint64) { return r.Name, r.Modified }))
	add(differingRows(c, "provider", c.api.Providers, v.Providers(),
		func(r api.Provider) (string, uint64) { return r.Name, r.Modified }, func(r *fsm.Provider) (string, uint64) { return r.Name, r.Modified }))
	add(differingRows(c, "user", c.api.Users, v.Users(),
		func(r api.User) (string, uint64) { return r.Name, r.Modified }, func(r *fsm.User) (string, uint64) { return r.Name, r.Modified }))
	add(differingRows(c, "library", c.api.Libraries, v.Libraries(),
		func(r api.Library) (string, uint64) { return r.Name, r.Modified }, func(r *fsm.Library) (string, uint64) { return r.Name, r.Modified }))
	add(differingRows(c, "catalogue entry", c.api.Catalogue, v.Catalogue(),
		func(r api.CatalogueEntry) (string, uint64) { return r.Document, r.Modified }, func(r *fsm.CatalogueEntry) (string, uint64) { return r.Document, r.Modified }))
	add(differingRows(c, "seat group", c.api.SeatGroups, v.SeatGroups(),
		func(r api.SeatGroup) (string, uint64) { return r.Group, r.Modified }, func(r *fsm.SeatGroup) (string, uint64) { return r.Group, r.Modified }))
	// Sealing a secret with a new key also changes its row, so only its existence is compared.
	add(differingRows(c, "secret", c.api.Secrets, v.Secrets(fsm.TaskSecret("")),
		func(r api.Secret) (string, uint64) { return fsm.TaskSecret(r.Name), r.Created }, func(r *fsm.Secret) (string, uint64) { return r.Name, r.Created }))
	return out, cmp.Or(errs...)
}

// differingRows compares a list of the running cluster with the rows of a snapshot, by name and revision.
func differingRows[N, T any](c *call, what string, list lister[N], rows []T, ofNow func(N) (string, uint64), ofThen func(T) (string, uint64)) ([]omission, error) {
	l, err := listAll(c, list)
	why, then := map[string]string{}, map[string]uint64{}
	for _, row := range rows {
		name, revision := ofThen(row)
		why[name], then[name] = onlyInFile, revision
	}
	for _, item := range l.Items {
		name, revision := ofNow(item)
		switch was, ok := then[name]; {
		case !ok:
			why[name] = "only in the cluster"
		case was != revision:
			why[name] = "changed since"
		default:
			delete(why, name)
		}
	}
	var out []omission
	for _, name := range slices.Sorted(maps.Keys(why)) {
		out = append(out, omission{what, name, why[name]})
	}
	return out, err
}

func (o *printer) omissions(all []omission) {
	if len(all) == 0 {
		return
	}
	var rows [][]string
	for _, l := range all {
		rows = append(rows, []string{l.What, l.Name, l.Why})
	}
	o.line("These differ, and are not restored:")
	o.table([]string{"WHAT", "NAME", "WHY"}, rows)
}
