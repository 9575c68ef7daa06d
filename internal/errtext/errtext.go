// Package errtext makes the texts of errors. It adds what to do to an error that only says what is wrong, and takes out
// of a user's error what must not be stored or logged, such as a secret or personal data.
package errtext

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

type safe struct{ err error }

func (e *safe) Error() string { return fmt.Sprint(e.err) }

func (e *safe) Unwrap() error { return e.err }

// Safe marks an error whose text can be kept. Safe(nil) is nil.
func Safe(err error) error {
	if err == nil {
		return nil
	}
	return &safe{err}
}

// IsSafe reports whether an error was marked by [Safe].
func IsSafe(err error) bool {
	_, isMarked := errors.AsType[*safe](err)
	return isMarked
}

type constant struct{ text string }

func (e *constant) Error() string { return e.text }

// New is [errors.New] for an error of the library whose text [Describe] keeps.
func New(text string) error { return &constant{text} }

// A redacted error says itself what is safe to keep of it.
type redacted interface {
	error
	Redacted() string
}

// quotingTypes are in quietPackages, but quote an error that they don't unwrap.
var quotingTypes = []string{"*once.RefusedError", "*countersign.contextError"}

// quietPackages have errors that quote no message. Those of the event log can quote a unique value.
var quietPackages = []string{"", "/ack", "/durable", "/trigger", "/once", "/occurrence", "/receipt", "/store", "/internal/broker", "/internal/errtext", "/internal/runner"}

// Describe returns what is safe to say about an error: the text of the library's own errors, and the type of all others. hasText is
// false if that is nothing but a type.
func Describe(err error) (text string, hasText bool) {
	name := fmt.Sprintf("%T", err)
	defer func() {
		if recover() != nil { // a method of a nil pointer
			text = name
			hasText = false
		}
	}()
	if marked, ok := errors.AsType[*safe](err); ok {
		return WithoutURLSecrets(marked), true
	}
	if own, ok := errors.AsType[redacted](err); ok && isOwn(own) {
		return own.Redacted(), true
	}
	causes := causesOf(err)
	if !isOwn(err) {
		for _, cause := range causes {
			if text, hasText := Describe(cause); hasText {
				return text, true
			}
		}
		if coded, hasCode := errors.AsType[sqlError](err); hasCode {
			name += fmt.Sprintf(" (SQLSTATE %.5s)", coded.SQLState())
		}
		return name, false
	}
	text = err.Error()
	hasText = len(causes) == 0
	for _, cause := range causes {
		safeText, causeHasText := Describe(cause)
		hasText = hasText || causeHasText || text != cause.Error()
		if cause.Error() != "" {
			text = strings.ReplaceAll(text, cause.Error(), safeText)
		}
	}
	return text, hasText
}

// An sqlError comes from a driver for Postgres. Its text can quote a row, but its code can't.
type sqlError interface {
	error
	SQLState() string
}

func isOwn(err error) bool {
	if err == context.Canceled || err == context.DeadlineExceeded { //nolint:errorlint // what wraps them is judged apart
		return true
	}
	t := reflect.TypeOf(err)
	if slices.Contains(quotingTypes, t.String()) {
		return false
	}
	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	path, isInside := strings.CutPrefix(t.PkgPath(), "github.com/countersign/countersign")
	return isInside && slices.Contains(quietPackages, path)
}

// causesOf returns the errors that err wraps.
func causesOf(err error) []error {
	if joined, ok := err.(interface{ Unwrap() []error }); ok {
		return joined.Unwrap()
	}
	if cause := errors.Unwrap(err); cause != nil {
		return []error{cause}
	}
	var hidden error
	if masked, ok := err.(interface{ As(any) bool }); ok && masked.As(&hidden) { // see errkind.Without
		return []error{hidden}
	}
	return nil
}

// operations are the usual values of [url.Error].Op.
const operations = `(Get|Head|Post|Put|Patch|Delete|Options|parse)`

// requestURL matches how net/http and net/url name a URL in their errors. So it finds a [*url.Error] that was wrapped with %v.
var requestURL = regexp.MustCompile(`\b` + operations + ` ("https?://(?:[^"\\]|\\.)*"): `)

// quotedRequestURL is [requestURL] inside a text that was quoted again, as by %q or in JSON.
var quotedRequestURL = regexp.MustCompile(`\b` + operations + ` \\+"(https?://[^\s"]*[^\s"\\])\\+": `)

// punctuation can follow a URL in a sentence.
const punctuation = `\.,:;')]>`

// anyURL matches a URL in a sentence, without the punctuation that follows it.
var anyURL = regexp.MustCompile(`https?://[^\s"]*[^\s"` + regexp.QuoteMeta(punctuation) + `]`)

// WithoutURLSecrets returns the text of an error, in which the URL of each [*url.Error] has only its scheme and host. Any other part
// can be a token, and stored errors end up in backups. It does not panic if the error's methods do.
func WithoutURLSecrets(err error) string {
	text := fmt.Sprint(err)
	origins := map[string]string{}
	for _, address := range urlsOf(err) {
		origins[address] = originOf(address)
		text = strings.ReplaceAll(text, strconv.Quote(address), strconv.Quote(origins[address]))
	}
	return withoutURLs(text, origins)
}

// WithoutRequestURLs is [WithoutURLSecrets] for a text that may quote an error, such as that of a panic.
func WithoutRequestURLs(text string) string { return withoutURLs(text, map[string]string{}) }

// withoutURLs adds the URLs of the requests in text to origins, and replaces each URL of origins by its value. It also
// finds them without quotes, because callers often repeat the URL when they wrap an error. Other links stay whole.
func withoutURLs(text string, origins map[string]string) string {
	text = requestURL.ReplaceAllStringFunc(text, func(request string) string {
		quoted := requestURL.FindStringSubmatch(request)[2]
		address, _ := strconv.Unquote(quoted) // without an address, nothing is kept
		origins[address] = originOf(address)
		return strings.Replace(request, quoted, strconv.Quote(origins[address]), 1)
	})
	text = quotedRequestURL.ReplaceAllStringFunc(text, func(request string) string {
		address := quotedRequestURL.FindStringSubmatch(request)[2]
		origins[address] = originOf(address)
		return strings.Replace(request, address, origins[address], 1)
	})
	if len(origins) == 0 {
		return text
	}
	asMatched := map[string]string{} // anyURL leaves out the end of a URL such as "https://host/key(1)"
	for address, origin := range origins {
		asMatched[strings.TrimRight(address, punctuation)] = origin
	}
	return anyURL.ReplaceAllStringFunc(text, func(address string) string {
		if origin, isRequest := asMatched[address]; isRequest {
			return origin
		}
		return address
	})
}

// urlsOf returns the URL of each [*url.Error] in the tree of err.
func urlsOf(err error) (addresses []string) {
	defer func() { _ = recover() }() // a nil pointer in the tree
	if failed, isURLError := errors.AsType[*url.Error](err); isURLError {
		addresses = append(addresses, failed.URL)
	}
	switch wrapper := err.(type) { //nolint:errorlint // this walks the tree
	case interface{ Unwrap() error }:
		addresses = append(addresses, urlsOf(wrapper.Unwrap())...)
	case interface{ Unwrap() []error }:
		for _, inner := range wrapper.Unwrap() {
			addresses = append(addresses, urlsOf(inner)...)
		}
	}
	return slices.Compact(addresses)
}

// originOf returns the scheme and the host of a URL, or "" if it has no host.
func originOf(address string) string {
	u, err := url.Parse(address)
	if err != nil || u.Host == "" {
		return ""
	}
	return u.Scheme + "://" + u.Host
}
