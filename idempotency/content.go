package idempotency

import (
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"mime"
	"mime/multipart"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/countersign/countersign/internal/jsonvalue"
)

// A Comparison says when two requests with one key have the same body. Their URLs must always be the same.
type Comparison int

const (
	// CompareBytes asks for the same Content-Type and body, byte for byte.
	CompareBytes Comparison = iota + 1

	// CompareContent also accepts a body that the client has encoded anew:
	//
	//   - JSON (application/json or a type that ends in +json) with the same value. The order of members,
	//     white space and escapes may differ. Numbers are compared exactly: 1.0 equals 1.
	//   - A multipart body with the same parts and their headers. The boundary and the order of
	//     fields with different names may differ.
	//   - A URL-encoded form with the same fields. Escapes, and the order of fields with different names,
	//     may differ.
	//
	// Other types, malformed bodies and JSON that repeats a member's name are compared byte for byte.
	// So are retries of a request whose response was stored without CompareContent.
	CompareContent
)

// hashContent returns the hash for [CompareContent], or "" if only the bytes can be compared. It is
// stored, so it must never change.
func hashContent(r *http.Request, c content) string {
	mediaType, parameters, err := mime.ParseMediaType(r.Header.Get("Content-Type"))
	var identity []byte
	switch {
	case err != nil:
	case isJSON(mediaType):
		identity = jsonIdentity(c.body)
	case c.hasParts:
		identity = c.identity
	case mediaType == "application/x-www-form-urlencoded":
		identity = formIdentity(c.identity)
	case strings.HasPrefix(mediaType, "multipart/"):
		identity = partsIdentity(multipart.NewReader(bytes.NewReader(c.body), parameters["boundary"]))
	}
	if identity == nil {
		return ""
	}
	delete(parameters, "boundary")
	if len(parameters) > 0 {
		mediaType = mime.FormatMediaType(mediaType, parameters)
	}
	sum := sha256.Sum256(fingerprint(r, mediaType, identity))
	return string(hex.AppendEncode(make([]byte, 0, 2*sha256.Size), sum[:]))
}

// jsonIdentity returns nil if body is not JSON, or repeats a name: parsers read that in different ways.
func jsonIdentity(body []byte) []byte {
	tree := jsonvalue.Tree{Nodes: make([]jsonvalue.Node, 0, 16)}
	err := tree.Parse(body, jsonvalue.Limits{})
	if err != nil || slices.ContainsFunc(tree.Nodes, func(n jsonvalue.Node) bool { return n.Shadowed }) {
		return nil
	}
	return tree.AppendIdentity(make([]byte, 0, 2*len(body)), 0, false)
}

// formIdentity returns nil if the URL-encoded form is malformed.
func formIdentity(body []byte) []byte {
	fields, err := url.ParseQuery(string(body))
	if err != nil {
		return nil
	}
	return []byte("form " + fields.Encode())
}

// partsIdentity returns nil if the body is malformed.
func partsIdentity(body *multipart.Reader) []byte {
	fields := url.Values{} // Encode sorts the names, and keeps the order of each one's values
	for {
		part, err := body.NextRawPart()
		if err == io.EOF { // a wrapped EOF means a truncated body
			return []byte("parts " + fields.Encode())
		}
		if err != nil {
			return nil
		}
		hash := sha256.New()
		if _, err := io.Copy(hash, part); err != nil {
			return nil
		}
		fields.Add(part.FormName(), fmt.Sprintf("%s %x", url.Values(part.Header).Encode(), hash.Sum(nil)))
	}
}

// content is what a request carries. Middleware may have read the body before, so what is left of it
// does not always tell two requests apart.
type content struct {
	body     []byte // for the handler
	identity []byte // for the fingerprint: the body, or the form that it was parsed into
	hasParts bool   // identity is a multipart form that middleware has parsed
	// uncertain says that the body may have been read before. The request can run, but it never gets a
	// stored response.
	uncertain bool
}

var errBodyConsumed = errors.New("the body is shorter than ContentLength: middleware that reads it must put it back, " +
	"and middleware that changes it must set ContentLength")

// identifyContent returns the content of a request, of which body could still be read. It returns an
// error if a part is known to be lost.
func identifyContent(r *http.Request, body []byte) (content, error) {
	c := content{body: body, identity: body}
	isWhole := len(body) > 0 && int64(len(body)) == r.ContentLength
	if isWhole || !hasKey(r) { // without a key, it is never compared with another request
		return c, nil
	}
	mediaType, parameters, _ := mime.ParseMediaType(r.Header.Get("Content-Type")) // a malformed one has no form
	form := r.MultipartForm
	hasParts := form != nil && len(form.Value)+len(form.File) > 0
	var err error
	switch {
	case hasParts && !bytes.Contains(body, []byte("--"+parameters["boundary"])):
		c.hasParts = true
		c.identity, err = multipartIdentity(form)
	case len(body) == 0 && len(r.PostForm) > 0:
		c.identity = []byte(r.PostForm.Encode())
	case form != nil && !hasParts && r.ContentLength < 0: // somebody has called MultipartReader
		c.uncertain = true
	case r.ContentLength < 0:
		// A JSON decoder can leave a newline. An empty body counts as empty, because clients send those in chunks too.
		c.uncertain = len(body) > 0 && len(bytes.TrimSpace(body)) == 0
	case int64(len(body)) < r.ContentLength && !isRewritten(r, mediaType, body):
		err = errBodyConsumed
	}
	return c, err
}

// isRewritten reports whether a body that is shorter than announced is still a whole one, because
// middleware has decompressed or reformatted it.
func isRewritten(r *http.Request, mediaType string, body []byte) bool {
	body = bytes.TrimSpace(body)
	if len(body) == 0 {
		return false
	}
	if _, ok := r.Body.(*gzip.Reader); ok || r.Header.Get("Content-Encoding") != "" {
		return true
	}
	// The tail of a JSON document is never a whole object or array.
	return isJSON(mediaType) && (body[0] == '{' || body[0] == '[') && json.Valid(body)
}

func isJSON(mediaType string) bool {
	return mediaType == "application/json" || strings.HasSuffix(mediaType, "+json")
}

// multipartIdentity encodes the fields and files of a form. Its hash is stored, so it must never change.
func multipartIdentity(form *multipart.Form) ([]byte, error) {
	identity := fmt.Appendf(nil, "multipart %s\n", url.Values(form.Value).Encode())
	for _, field := range slices.Sorted(maps.Keys(form.File)) {
		for _, file := range form.File[field] {
			sum, err := hashFile(file)
			if err != nil {
				return nil, fmt.Errorf("reading an uploaded file: %w", err)
			}
			identity = fmt.Appendf(identity, "%x %x %s %x\n", field, file.Filename, url.Values(file.Header).Encode(), sum)
		}
	}
	return identity, nil
}

func hashFile(header *multipart.FileHeader) ([]byte, error) {
	file, err := header.Open()
	if err != nil {
		return nil, err
	}
	hash := sha256.New()
	_, err = io.Copy(hash, file)
	return hash.Sum(nil), errors.Join(err, file.Close())
}

func readBody(from io.Reader) ([]byte, *Problem) {
	body, err := io.ReadAll(from)
	if _, tooLarge := errors.AsType[*http.MaxBytesError](err); tooLarge {
		return nil, &bodyTooLarge
	}
	if err != nil {
		return nil, &bodyUnreadable
	}
	return body, nil
}

// fingerprint returns all that has to be the same in a retry. The URL is the one that the client
// has sent, before http.StripPrefix and the like.
func fingerprint(r *http.Request, contentType string, body []byte) []byte {
	url := r.RequestURI
	if url == "" {
		url = r.URL.RequestURI()
	}
	text := make([]byte, 0, len(url)+len(contentType)+len("'' ''\n")+len(body))
	text = append(strconv.AppendQuote(text, url), ' ')
	text = append(strconv.AppendQuote(text, contentType), '\n')
	return append(text, body...)
}
