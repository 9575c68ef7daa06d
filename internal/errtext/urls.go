package errtext

import (
	"errors"
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// operations are the usual values of [url.Error].Op.
const operations = `(Get|Head|Post|Put|Patch|Delete|Options|parse)`

// requestURL matches how net/http and net/url name a URL in their errors. So it finds a [*url.Error] that was wrapped with %v.
var requestURL = regexp.MustCompile(`\b` + operations + ` ("https?://(?:[^"\\]|\\.)*"): `)

// quotedRequestURL is [requestURL] inside a text that was quoted again, as by %q or in JSON.
var quotedRequestURL = regexp.MustCompile(`\b` + operations + ` \\+"(https?://[^\s"]*[^\s"\\])\\+": `)

// anyURL matches a URL in a sentence, without the punctuation that follows it.
var anyURL = regexp.MustCompile(`https?://[^\s"]*[^\s"\\.,:;')\]>]`)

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
	return anyURL.ReplaceAllStringFunc(text, func(address string) string {
		if origin, isRequest := origins[address]; isRequest {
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
