package console

import (
	"errors"
	"io"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

// uploadRoute is the only form whose files may have any size, because the console streams them to the API.
const uploadRoute = "libraries/{library}/upload"

const (
	maxUploadParts = 1000
	maxUploadField = 4 << 10          // bytes in a field that is not a file
	uploadSilence  = 30 * time.Second // how long a browser may pause
)

func uploadDialog(v *request) (*dialog, error) {
	library, folder := v.r.PathValue("library"), v.Query("folder")
	return &dialog{
		Title: v.T("Upload to %s", library),
		Text: []string{
			v.T("The files are published together. Each replaces the file of the same name, which you can still restore."),
			v.T("Close a database before you upload it, and do not upload its journal."), // Only the command can see a journal.
		},
		Fields: []field{
			{Name: "folder", Label: v.T("Folder"), Value: folder, Help: v.T("Leave empty for the top of the library.")},
			{Name: "file", Label: v.T("Files"), Kind: "file", Many: true, Required: true},
		},
		Command: command("usher", "file", "put", "FILE", path.Join(library, folder)+"/"), Do: v.T("Upload"),
		Back: folderAddress(library, folder),
	}, nil
}

// readUploads is like readForm, but sends each file to the library's node as it arrives. For each file, the result has one value in
// each of the fields file, content and size.
func (v *request) readUploads(w http.ResponseWriter) (url.Values, error) {
	form, connection := url.Values{}, http.NewResponseController(w)
	v.r.Body = steadyBody{v.r.Body, connection}
	// Otherwise the deadline would cancel the request while it waits for the replicas. An error means that it has ended anyway.
	defer func() { _ = connection.SetReadDeadline(time.Time{}) }()
	parts, err := v.r.MultipartReader()
	if err != nil {
		return form, err
	}
	for range maxUploadParts {
		part, err := parts.NextPart()
		switch {
		case errors.Is(err, io.EOF) && errors.Unwrap(err) == nil: // A wrapped EOF means that the last boundary is missing.
			return form, nil
		case err != nil:
			return form, err
		case part.FileName() != "":
			sent, err := v.api.Upload(v.ctx(), v.r.PathValue("library"), part, -1)
			if err != nil {
				return form, err
			}
			form.Add("file", strings.ReplaceAll(part.FileName(), "%22", `"`)) // Browsers escape quotes in this way.
			form.Add("content", sent.Content)
			form.Add("size", strconv.FormatInt(sent.Size, 10))
		case !slices.Contains([]string{"file", "content", "size"}, part.FormName()): // These three must stay in step.
			value, err := io.ReadAll(http.MaxBytesReader(nil, part, maxUploadField))
			if err != nil {
				return form, &fieldError{"folder", v.T("The path is too long.")}
			}
			form.Set(part.FormName(), string(value))
		}
	}
	return form, &fieldError{"file", v.T("Select fewer than %s files.", v.Number(maxUploadParts))}
}

// steadyBody is a request body that times out only if the browser stops sending.
type steadyBody struct {
	io.ReadCloser
	connection *http.ResponseController
}

// Read implements io.Reader.
func (b steadyBody) Read(p []byte) (int, error) {
	_ = b.connection.SetReadDeadline(time.Now().Add(uploadSilence)) // if this fails, the server's own deadline applies
	return b.ReadCloser.Read(p)
}

// publishUploads adds the files that readUploads has received to the library.
func publishUploads(v *request, form url.Values) (*pageModel, error) {
	library, folder := v.r.PathValue("library"), strings.Trim(form.Get("folder"), "/ ")
	var changes []api.FileChange
	for i, name := range form["file"] {
		size, _ := strconv.ParseInt(form["size"][i], 10, 64) // readUploads has formatted it
		changes = append(changes, api.FileChange{Path: strings.TrimPrefix(folder+"/"+name, "/"), Content: form["content"][i], Size: size})
	}
	if len(changes) == 0 {
		return nil, &fieldError{"file", v.T("This field is required.")}
	}
	_, err := v.api.ChangeFiles(v.ctx(), library, changes, nil)
	return redirectTo(folderAddress(library, folder)), err
}
