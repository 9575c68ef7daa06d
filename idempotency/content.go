package idempotency

import (
	"bytes"
	"compress/gzip"
	"crypto/sha256"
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
)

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
