package wiretest

import (
	"embed"
	"fmt"
	"io/fs"
	"path"
	"strings"
)

//go:embed testdata/*.txt
var files embed.FS

// Load reads the corpus: the files in the order of their names.
func Load() ([]Case, error) {
	names, err := fs.Glob(files, "testdata/*.txt")
	if err != nil {
		return nil, fmt.Errorf("list the corpus: %w", err)
	}
	var all []Case
	where := map[string]string{}
	for _, name := range names {
		text, err := files.ReadFile(name)
		if err != nil {
			return nil, fmt.Errorf("read the corpus: %w", err)
		}
		cases, err := Parse(strings.TrimSuffix(path.Base(name), ".txt"), string(text))
		if err != nil {
			return nil, err
		}
		for i := range cases {
			c := &cases[i]
			if other, ok := where[c.Name]; ok {
				return nil, fmt.Errorf("case %q is in %s and in %s", c.Name, other, c.Category)
			}
			where[c.Name] = c.Category
		}
		all = append(all, cases...)
	}
	return all, nil
}
