package library

import (
	"path"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm"
)

// batchTarget is the target size of a download batch in bytes. After each batch, its files are installed and the documents in use
// are checked again.
const batchTarget = 256 << 20

// batchSize counts the files and bytes in a download batch.
type batchSize struct {
	files int
	bytes int64
}

// add counts a file and reports whether the batch is full. A full batch has at least one file per connection.
func (s *batchSize) add(f folder.File) (full bool) {
	s.files++
	s.bytes += f.Size
	return s.files == batchFiles || s.files >= connections && s.bytes >= batchTarget
}

// nextBatch picks the missing versions to download next: those of documents in use if there are any, otherwise the first ones. It
// may modify all.
func nextBatch(all []folder.File, inUse []string) (batch, rest []folder.File) {
	var size batchSize
	if used := namesOf(inUse); len(used) > 0 {
		picked := map[string]bool{}
		for _, f := range all {
			if !used.has(f.Path) {
				continue
			}
			batch, picked[f.Path] = append(batch, f), true
			if size.add(f) {
				break
			}
		}
		if len(batch) > 0 {
			return batch, slices.DeleteFunc(all, func(f folder.File) bool { return picked[f.Path] })
		}
	}
	for i, f := range all {
		if size.add(f) {
			return all[:i+1], all[i+1:]
		}
	}
	return all, nil
}

func (l *Libraries) inUse() []string {
	if l.cfg.InUse == nil {
		return nil
	}
	return l.cfg.InUse()
}

// documentNames is a set of case-folded base names of documents. Engines refer to a file by an absolute path, a relative path, or
// its name without the extension, so only base names are compared. Files with the same name in other directories match too.
type documentNames map[string]bool

func namesOf(documents []string) documentNames {
	out := documentNames{}
	for _, d := range documents {
		if name := d[strings.LastIndexAny(d, `/\`)+1:]; name != "" {
			out[fsm.FoldPath(name)] = true
		}
	}
	return out
}

func (n documentNames) has(file string) bool {
	name := fsm.FoldPath(path.Base(file))
	return n[name] || n[strings.TrimSuffix(name, path.Ext(name))]
}
