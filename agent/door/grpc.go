package door

import (
	"bytes"
	"errors"
	"net/http"
	"net/url"
	"strings"

	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/wire/upstream"
)

// Status codes of gRPC.
const (
	grpcResourceExhausted = "8"
	grpcUnavailable       = "14"
)

// isGRPC reports whether a content type is that of gRPC. gRPC-Web is not, because it has no trailers.
func isGRPC(contentType string) bool {
	rest, ok := strings.CutPrefix(contentType, "application/grpc")
	return ok && (rest == "" || rest[0] == '+' || rest[0] == ';')
}

// writeCallStatus refuses a gRPC call whose client could not tell from the HTTP status which limit it has hit. It returns
// false, and writes nothing, for other problems and requests.
func writeCallStatus(w http.ResponseWriter, r *http.Request, p *page.Problem, id string) bool {
	if !isGRPC(r.Header.Get("Content-Type")) {
		return false
	}
	status, code := http.StatusOK, grpcResourceExhausted // With another HTTP status some clients ignore the code.
	switch p.Status {
	case http.StatusPaymentRequired, http.StatusRequestEntityTooLarge:
	case http.StatusRequestTimeout:
		code = grpcUnavailable
	case http.StatusGatewayTimeout:
		status, code = p.Status, grpcUnavailable // Both mean the same to clients.
	default:
		return false
	}
	h := w.Header()
	h.Set(page.HeaderError, p.Code)
	h.Set(page.HeaderRequestID, id)
	h.Set("Content-Type", "application/grpc")
	h.Set("Grpc-Status", code)
	h.Set("Grpc-Message", strings.ReplaceAll(url.PathEscape(p.Title), "%20", " "))
	w.WriteHeader(status)
	return true
}

// endCall ends a gRPC response that a limit has cut short with trailers that name the limit. It returns false for other
// errors and responses.
func (p *reply) endCall(resp *upstream.Response, err error) bool {
	if resp.ContentLength >= 0 || !isGRPC(resp.Header.Get("Content-Type")) || isClientError(err) {
		return false
	}
	var bad *upstream.BadAnswerError
	setting := limitPassed(err)
	code, message := grpcUnavailable, "the call was idle for longer than "+setting
	if errors.As(err, &bad) && bad.TooLarge {
		code, message = grpcResourceExhausted, "the engine's trailers are too large"
	} else if setting == "" {
		return false
	}
	p.w.Header().Set(http.TrailerPrefix+"Grpc-Status", code)
	p.w.Header().Set(http.TrailerPrefix+"Grpc-Message", message)
	p.renew()
	return true
}

// isMetadata reports whether header i, whose name has an underscore, is gRPC metadata that may be forwarded.
//
// Engines that read headers from CGI variables treat X_Real_IP as X-Real-IP, and any client can claim to use gRPC. So the name must
// not be another spelling of a header that the door handles, or of another header in the request, which a proxy may have set.
func (r *request) isMetadata(i int) bool {
	kind, _ := r.Get("content-type")
	if r.conn.by == nil || string(r.Method) != http.MethodPost || !isGRPC(string(kind)) {
		return false
	}
	name := r.Name(i)
	folded := string(foldName(nil, name))
	if fieldOf([]byte(folded)) != otherField || folded == "transfer-encoding" || folded == r.set.User.folded {
		return false
	}
	for j := range r.Len() {
		if other := r.Name(j); sameName(other, folded) && !bytes.Equal(other, name) {
			return false
		}
	}
	return true
}
