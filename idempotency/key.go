package idempotency

import (
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"net/http"
	"regexp"
	"strconv"
	"strings"

	"github.com/countersign/countersign"
)

type messageID struct{ handler, id string }

const maxKeyBytes = 255

// These are rules of RFC 9651.
const (
	stringCharacter = `(?:[ !#-\[\]-~]|\\["\\])`
	bareItem        = `(?:-?\d{1,12}\.\d{1,3}|@?-?\d{1,15}` + // Decimal, Date, Integer
		`|"` + stringCharacter + `*"` + // String
		`|[A-Za-z*][\w!#$%&'*+.^\x60|~:/-]*` + // Token
		`|:[A-Za-z\d+/=]*:|\?[01]` + // Byte Sequence, Boolean
		`|%"(?:[ !#$&-~]|%[\da-f]{2})*")` // Display String
	itemParameters = `(?:; *[a-z*][a-z\d_.*-]*(?:=` + bareItem + `)?)*`
)

// validKey matches a String with its parameters, which are ignored, or a key without quotes. Such a key has
// no parameters, so a semicolon is part of it. It has no comma, because a proxy joins two headers with one.
var validKey = regexp.MustCompile(`^(?:"(` + stringCharacter + `+)"` + itemParameters + `|([!#-+\--~]+))$`)

var keyUnescaper = strings.NewReplacer(`\\`, `\`, `\"`, `"`)

// messageID returns the identity of the request: its route, its caller, and the caller's key.
func (o *Options) messageID(r *http.Request) (messageID, *Problem) {
	var caller, key string
	if o.Caller != nil {
		if caller = o.Caller(r); caller == "" {
			return messageID{}, &callerUnknown
		}
	}
	switch fields := r.Header.Values("Idempotency-Key"); {
	case len(fields) == 0 && o.KeyOptional:
		key = rand.Text() // so the request can be repeated if the outcome of its commit is unknown
	case len(fields) == 0:
		return messageID{}, &keyMissing
	default:
		if match := validKey.FindStringSubmatch(fields[0]); match != nil && len(fields) == 1 {
			key = keyUnescaper.Replace(match[1]) + match[2]
		}
		if key == "" || len(key) > maxKeyBytes {
			return messageID{}, &keyMalformed
		}
	}
	// The quotes show where the caller ends, whatever the caller and the key contain.
	id := string(strconv.AppendQuote(make([]byte, 0, 64), caller)) + " " + key
	if r.Pattern == "" { // then there can be any number of paths: too many for the names of handlers
		return messageID{r.Method, shorten(id + " " + r.URL.EscapedPath())}, nil
	}
	return messageID{shorten(routeName(r)), shorten(id)}, nil
}

func routeName(r *http.Request) string {
	if strings.HasPrefix(r.Pattern, r.Method+" ") {
		return r.Pattern
	}
	return r.Method + " " + r.Pattern
}

// shorten replaces what is too long for an identity by its hash.
func shorten(identity string) string {
	if len(identity) <= countersign.MaxIdentityBytes {
		return identity
	}
	return fmt.Sprintf("sha256:%x", sha256.Sum256([]byte(identity)))
}
