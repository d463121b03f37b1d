package admin

import (
	"cmp"
	"slices"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

const (
	missingBatch = 1_000  // number of versions in one query to the nodes
	missingPage  = 20_000 // number of versions checked per page, even if few of them are missing
)

// listMissingFiles lists the file versions that no reachable node has. They are lost unless an unreachable node or a backup has
// them.
func listMissingFiles(c *call) (api.List[api.File], error) {
	w, err := c.parsePage()
	if err != nil {
		return api.List[api.File]{}, err
	}
	past, err := c.boolParam("past")
	if err != nil {
		return api.List[api.File]{}, err
	}
	v, err := c.read()
	if err != nil {
		return api.List[api.File]{}, err
	}
	row, err := libraryIn(v, c.r.PathValue("name"))
	if err != nil {
		return api.List[api.File]{}, err
	}
	s := missingSearch{c: c, view: v, row: row, out: api.List[api.File]{Items: []api.File{}}}
	last, seen := "", 0
	for f := range v.FilesBelow(row.ID(), "", w.after) {
		if !c.caller.scope.includesFile(row.Name, f.Path) {
			continue
		}
		if len(s.out.Items) >= w.limit || seen >= missingPage {
			s.out.Next = cursorOf(last)
			break
		}
		last = f.Path
		for _, version := range versionsOf(f, past) {
			s.batch = append(s.batch, fileVersion{f, version})
			seen++
		}
		if len(s.batch) >= missingBatch {
			if err := s.flush(); err != nil {
				return s.out, err
			}
		}
	}
	err = s.flush()
	s.cut(w.limit)
	return s.out, err
}

// missingSearch checks in batches which file versions no node has.
type missingSearch struct {
	c     *call
	view  fsm.View
	row   *fsm.Library
	batch []fileVersion
	out   api.List[api.File]
}

type fileVersion struct {
	file    *fsm.File
	version fsm.Version
}

// flush queries the nodes about the current batch, adds the missing versions to the result, and empties the batch.
func (s *missingSearch) flush() error {
	if len(s.batch) == 0 {
		return nil
	}
	contents := make([]fsm.Content, len(s.batch))
	for i := range s.batch {
		contents[i] = s.batch[i].version.Content
	}
	missing, silent, err := s.c.s.cfg.Files.Missing(s.c.ctx, s.row.ID(), contents)
	if err != nil {
		return s.c.filesProblem(s.row, err)
	}
	for _, b := range s.batch {
		if missing[b.version.Content] {
			s.out.Items = append(s.out.Items, fileOf(s.view, s.row, b.file, b.version))
		}
	}
	s.batch = s.batch[:0]
	s.addSilent(silent)
	return nil
}

func (s *missingSearch) addSilent(nodes []peer.ID) {
	for _, id := range nodes {
		if r := refOf(s.view, id); !slices.Contains(s.out.Missing, r) {
			s.out.Missing = append(s.out.Missing, r)
		}
	}
	slices.SortFunc(s.out.Missing, func(a, b api.Ref) int { return cmp.Compare(a.Name, b.Name) })
}

// cut truncates the page at limit, but keeps the versions of one file together.
func (s *missingSearch) cut(limit int) {
	all := s.out.Items
	for limit < len(all) && all[limit].Path == all[limit-1].Path {
		limit++
	}
	if limit < len(all) {
		s.out.Items, s.out.Next = all[:limit], cursorOf(all[limit-1].Path)
	}
}
