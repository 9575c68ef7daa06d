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

// anyURL matches a URL in a sentence, without the punctuation that follows it.
var anyURL = regexp.MustCompile(`https?://[^\s"]*[^\s"\\.,:;')\]>]`)

// WithoutURLSecrets returns the text of an error, in which the URL of each [*url.Error] has only its scheme and host. Any other part
// can be a token, and stored errors end up in backups. It does not panic if the error's methods do.
func WithoutURLSecrets(err error) string {
	text := fmt.Sprint(err)
	origins := map[string]string{}
	if address, isFound := urlOf(err); isFound {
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
