package repeat

import (
	"errors"
	"fmt"
	"net/url"
	"regexp"
	"strconv"
	"strings"
)

// requestURL matches how net/http and net/url name a URL in their errors. So it finds a [*url.Error] that was wrapped with %v.
var requestURL = regexp.MustCompile(`\b(Get|Head|Post|Put|Patch|Delete|Options|parse) ("https?://(?:[^"\\]|\\.)*"): `)

// WithoutURLSecrets returns the text of an error, in which the URL of each [*url.Error] has only its scheme and host. Any other part
// can be a token, and stored errors end up in backups. It does not panic if the error's methods do.
func WithoutURLSecrets(err error) string {
	text := fmt.Sprint(err)
	if address, isFound := urlOf(err); isFound {
		text = strings.ReplaceAll(text, strconv.Quote(address), strconv.Quote(originOf(address)))
	}
	return WithoutRequestURLs(text)
}

// WithoutRequestURLs is [WithoutURLSecrets] for a text that may quote an error, such as that of a panic.
func WithoutRequestURLs(text string) string {
	return requestURL.ReplaceAllStringFunc(text, func(request string) string {
		quoted := requestURL.FindStringSubmatch(request)[2]
		address, _ := strconv.Unquote(quoted) // without an address, nothing is kept
		return strings.Replace(request, quoted, strconv.Quote(originOf(address)), 1)
	})
}

// urlOf returns the URL of the first [*url.Error] in err.
func urlOf(err error) (address string, isFound bool) {
	defer func() { _ = recover() }() // a nil pointer in the chain
	if failed, isURLError := errors.AsType[*url.Error](err); isURLError {
		return failed.URL, true
	}
	return "", false
}

// originOf returns the scheme and the host of a URL, or "" if it has no host.
func originOf(address string) string {
	u, err := url.Parse(address)
	if err != nil || u.Host == "" {
		return ""
	}
	return u.Scheme + "://" + u.Host
}
