package relay

import (
	"cmp"
	"encoding/base64"
	"errors"
	"net/url"
	"regexp"
	"slices"
	"strings"
)

// urlSecrets are the URLs of a request and of its redirects. Any part but the scheme and the host can be a token. Errors
// are logged and stored, and both transports and receivers quote URLs in theirs.
type urlSecrets struct{ urls []string }

func (s *urlSecrets) add(address string) { s.urls = append(s.urls, address) }

// urlWord matches the pieces of a URL that look the same in JSON, HTML and percent-encoding. Shorter ones, such as "v1",
// are redacted only as a part of the whole path or query.
var urlWord = regexp.MustCompile(`[\pL\pN_-]{4,}`)

// secretParts returns the texts by which an error could reveal a URL.
func secretParts(address string) []string {
	parts := []string{address}
	u, err := url.Parse(address)
	if err == nil {
		query, _ := url.QueryUnescape(u.RawQuery) // a malformed one has only its raw form
		parts = []string{u.Opaque, u.Path, u.EscapedPath(), u.RawQuery, query, u.Fragment, u.EscapedFragment()}
		if u.User != nil {
			password, _ := u.User.Password()
			basicAuth := base64.StdEncoding.EncodeToString([]byte(u.User.Username() + ":" + password))
			parts = append(parts, u.User.String(), u.User.Username(), password, basicAuth)
		}
	}
	parts = append(parts, urlWord.FindAllString(strings.Join(parts, " "), -1)...)
	return slices.DeleteFunc(parts, func(part string) bool { return len(part) < 2 })
}

// redact returns a text without the secrets.
func (s *urlSecrets) redact(text string) string {
	var parts []string
	for _, address := range s.urls {
		if len(address) > maxAnswerBytes { // a receiver must not make the search expensive with a huge Location
			return redacted
		}
		parts = append(parts, secretParts(address)...)
	}
	slices.SortFunc(parts, func(a, b string) int { return cmp.Compare(len(b), len(a)) }) // the first match wins
	var pairs []string
	for _, part := range parts {
		pairs = append(pairs, part, redacted)
	}
	return strings.NewReplacer(pairs...).Replace(text)
}

const redacted = "[redacted]"

// redactError returns an error of an HTTP client that names only the scheme and the host of the request.
func (s *urlSecrets) redactError(target *url.URL, err error) error {
	if target.Host == "" { // then what was taken for the scheme can be the user
		return errors.New("the publisher's URL does not begin with a scheme and a host")
	}
	if outer, ok := errors.AsType[*url.Error](err); ok {
		err = outer.Err
	}
	text := s.redact(err.Error())
	// net/http quotes such a header, and never shows it to CheckRedirect.
	const badLocation = "failed to parse Location header"
	if strings.Contains(err.Error(), badLocation) {
		text = badLocation
	}
	if text != err.Error() {
		err = &redactedError{text: text, cause: err}
	}
	return &url.Error{Op: "Post", URL: target.Scheme + "://" + target.Host, Err: err}
}

// A redactedError matches what its cause matches. It has no Unwrap, because error reporters print the whole chain.
type redactedError struct {
	text  string
	cause error
}

func (e *redactedError) Error() string        { return e.text }
func (e *redactedError) Is(target error) bool { return errors.Is(e.cause, target) }
func (e *redactedError) As(target any) bool   { return errors.As(e.cause, target) }
