package idempotency

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"io"
	"mime"
	"mime/multipart"
	"net/http"
	"net/url"
	"slices"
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
