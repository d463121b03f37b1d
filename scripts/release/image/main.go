// Command image writes usher's container image to standard output, as a tar archive of an OCI image layout. The same input always
// yields the same bytes. release.sh calls it.
//
//	image -version V -time SECONDS -tree CHECKOUT usher-linux-ARCH...
package main

import (
	"archive/tar"
	"bytes"
	"encoding/pem"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"golang.org/x/crypto/x509roots/fallback/bundle"
)

// user is the user and group ID of the agent. It is the one that other images without root use.
const user = 65532

type release struct {
	version, tree string
	time          time.Time
}

func main() {
	version := flag.String("version", "", "the version of the binaries")
	tree := flag.String("tree", ".", "the checkout that holds the licenses")
	at := flag.Int64("time", 0, "the time of all files, in seconds since 1970")
	flag.Parse()
	if err := (release{*version, *tree, time.Unix(*at, 0).UTC()}).write(os.Stdout, flag.Args()); err != nil {
		fmt.Fprintln(os.Stderr, "image:", err)
		os.Exit(1)
	}
}

func (r release) write(out io.Writer, binaries []string) error {
	if r.version == "" || len(binaries) == 0 {
		return errors.New("give -version and at least one binary")
	}
	var platforms v1.ImageIndex = empty.Index
	for _, binary := range binaries {
		arch, ok := strings.CutPrefix(filepath.Base(binary), "usher-linux-")
		if !ok {
			return fmt.Errorf("%s is not named usher-linux-ARCH", binary)
		}
		image, err := r.image(binary, arch)
		if err != nil {
			return err
		}
		platform := v1.Descriptor{Platform: &v1.Platform{OS: "linux", Architecture: arch}}
		platforms = mutate.AppendManifests(platforms, mutate.IndexAddendum{Add: image, Descriptor: platform})
	}
	dir, err := os.MkdirTemp("", "usher-image")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	tag := v1.Descriptor{Annotations: map[string]string{"org.opencontainers.image.ref.name": r.version}}
	if _, err := layout.Write(dir, mutate.AppendManifests(empty.Index, mutate.IndexAddendum{Add: platforms, Descriptor: tag})); err != nil {
		return err
	}
	all := files{}
	err = fs.WalkDir(os.DirFS(dir), ".", func(name string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		return all.add(name, filepath.Join(dir, name), 0o644)
	})
	return errors.Join(err, all.archive(out, r.time))
}

// image returns the image for one platform, which has a single layer.
func (r release) image(binary, arch string) (v1.Image, error) {
	root := files{
		"etc/passwd":                        {data: fmt.Appendf(nil, "root:x:0:0::/:\nusher:x:%d:%[1]d::/var/lib/usher:\n", user), mode: 0o644},
		"etc/group":                         {data: fmt.Appendf(nil, "root:x:0:\nusher:x:%d:\n", user), mode: 0o644},
		"etc/ssl/certs/ca-certificates.crt": {data: roots(), mode: 0o644},
		"srv/":                              {mode: 0o755, owner: user}, // for a volume on which usher library prepare creates /srv/usher
		"tmp/":                              {mode: 0o1777},
		"var/lib/usher/":                    {mode: 0o700, owner: user}, // Docker gives a new volume this owner
	}
	var b bytes.Buffer
	if err := errors.Join(
		root.add("usr/bin/usher", binary, 0o755),
		root.add("usr/share/doc/usher/LICENSE", filepath.Join(r.tree, "LICENSE"), 0o644),
		root.add("usr/share/doc/usher/licenses.md", filepath.Join(r.tree, "docs", "reference", "third-party-licenses.md"), 0o644),
		root.archive(&b, r.time),
	); err != nil {
		return nil, err
	}
	open := func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(b.Bytes())), nil }
	layer, err := tarball.LayerFromOpener(open, tarball.WithMediaType(types.OCILayer))
	if err != nil {
		return nil, err
	}
	image := mutate.ConfigMediaType(mutate.MediaType(empty.Image, types.OCIManifestSchema1), types.OCIConfigJSON)
	if image, err = mutate.ConfigFile(image, r.config(arch)); err != nil {
		return nil, err
	}
	return mutate.AppendLayers(image, layer)
}

func (r release) config(arch string) *v1.ConfigFile {
	return &v1.ConfigFile{OS: "linux", Architecture: arch, Created: v1.Time{Time: r.time}, RootFS: v1.RootFS{Type: "layers"}, Config: v1.Config{
		User:       fmt.Sprintf("%d:%[1]d", user), // numeric, or Kubernetes cannot verify runAsNonRoot
		Entrypoint: []string{"/usr/bin/usher"},
		Cmd:        []string{"agent"},
		// The data directory is a subdirectory of the volume, because it must be private, and the volume's top directory often belongs to
		// root and is shared with a group.
		Env:          []string{"PATH=/usr/bin", "USHER_DATA_DIR=/var/lib/usher/data"},
		Volumes:      map[string]struct{}{"/var/lib/usher": {}},
		ExposedPorts: map[string]struct{}{"8080/tcp": {}, "14747/tcp": {}, "14747/udp": {}},
		Labels: map[string]string{
			"org.opencontainers.image.version": r.version,
			"org.opencontainers.image.source":  "https://github.com/ushercluster/usher",
		},
	}}
}

// roots returns Mozilla's CA certificates as PEM. It omits those with constraints, which PEM cannot express.
func roots() (out []byte) {
	for root := range bundle.Roots() {
		if root.Constraint == nil {
			out = append(out, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: root.Certificate})...)
		}
	}
	return out
}

// files holds the entries of an archive by path. The path of a directory ends with a slash.
type files map[string]file

type file struct {
	data  []byte
	mode  int64
	owner int
}

func (f files) add(name, from string, mode int64) error {
	data, err := os.ReadFile(from)
	f[name] = file{data: data, mode: mode}
	return err
}

// archive writes the files and their parent directories as a tar archive.
func (f files) archive(out io.Writer, at time.Time) error {
	all := files{}
	for name := range f {
		for dir := path.Dir(name); dir != "."; dir = path.Dir(dir) {
			all[dir+"/"] = file{mode: 0o755}
		}
	}
	maps.Copy(all, f)
	w := tar.NewWriter(out)
	for _, name := range slices.Sorted(maps.Keys(all)) {
		e := all[name]
		header := &tar.Header{Name: name, Mode: e.mode, Uid: e.owner, Gid: e.owner, Size: int64(len(e.data)), ModTime: at}
		if err := w.WriteHeader(header); err != nil {
			return err
		}
		if _, err := w.Write(e.data); err != nil {
			return err
		}
	}
	return w.Close()
}
