package folder

import (
	"errors"
	"io/fs"
	"path"
)

// swapIn exchanges the file at name, below swap, with the file at to. It never overwrites anything: a file that another program
// creates at the same moment ends up at name, and is eventually set aside.
func (f *Folder) swapIn(name, to string) error {
	if f.cfg.steps {
		return f.swapInSteps(name, to)
	}
	from := f.root.kept[path.Dir(name)].file
	dir, err := f.root.Open(path.Dir(to)) // os.Root keeps symbolic links from escaping the folder.
	if err != nil {
		return err
	}
	defer dir.Close()
	for range 100 {
		f.cfg.step()
		err = moveNew(from, path.Base(name), dir, path.Base(to))
		if !errors.Is(err, fs.ErrExist) {
			break
		}
		f.cfg.step()
		err = exchangeFiles(from, path.Base(name), dir, path.Base(to))
		if !errors.Is(err, fs.ErrNotExist) { // Retry if the target was deleted between the two calls.
			break
		}
	}
	if errors.Is(err, errors.ErrUnsupported) {
		return f.swapInSteps(name, to)
	}
	return err
}

// swapInSteps is the fallback for systems without an atomic exchange. The target path is briefly missing.
func (f *Folder) swapInSteps(name, to string) error {
	old := name + replaced
	if err := f.rename(to, old); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := f.linkIn(name, to); err != nil {
		return errors.Join(err, f.restoreOld(old, to))
	}
	if err := f.rename(old, name); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// linkIn moves a file to a path that should be free. If another program has just created a file there, that file is set aside.
func (f *Folder) linkIn(name, to string) error {
	for range 100 {
		f.cfg.step()
		err := f.root.Link(name, to) // Unlike a rename, this never replaces a file.
		switch {
		case err == nil:
			return f.remove(name)
		case errors.Is(err, fs.ErrExist):
			if err := f.setAside(to, to); err != nil && !errors.Is(err, fs.ErrNotExist) {
				return err
			}
		case errors.Is(err, fs.ErrNotExist):
			return err
		default: // The file system has no hard links.
			return f.rename(name, to)
		}
	}
	return fs.ErrExist
}

// replaced is the suffix that swapInSteps gives the old file until the new one is installed.
const replaced = ".old"

func (f *Folder) restoreOld(old, to string) error {
	if _, err := f.root.Lstat(old); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return f.rename(old, to)
}
