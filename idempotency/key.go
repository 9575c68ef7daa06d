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
	"github.com/countersign/countersign/once"
)

// A messageID is what a record is stored under.
type messageID struct{ handler, id string }

func idOf(key once.Key) messageID { return messageID{key.Handler, key.ID} }

// in returns key with this id in place of its own.
func (m messageID) in(key once.Key) once.Key {
	key.Handler = m.handler
	key.ID = m.id
	return key
}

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

// callerAndKey returns the part of a request's ids that does not depend on its route. It is stored format.
func (o *Options) callerAndKey(r *http.Request) (string, *Problem) {
	caller := o.Caller(r)
	switch caller {
	case "":
		return "", &callerUnknown
	case oneCaller:
		caller = ""
	}
	var key string
	switch fields := r.Header.Values("Idempotency-Key"); {
	case len(fields) == 0 && o.KeyOptional:
		key = rand.Text() // so the request can be repeated if the outcome of its commit is unknown
	case len(fields) == 0:
		return "", &keyMissing
	default:
		if match := validKey.FindStringSubmatch(fields[0]); match != nil && len(fields) == 1 {
			key = keyUnescaper.Replace(match[1]) + match[2]
		}
		if key == "" || len(key) > maxKeyBytes {
			return "", &keyMalformed
		}
	}
	// The quotes show where the caller ends, whatever the caller and the key contain.
	return string(strconv.AppendQuote(make([]byte, 0, 64), caller)) + " " + key, nil
}

// hasKey reports whether the client has sent a key. Without one, no retry can find the request.
func hasKey(r *http.Request) bool { return r.Header.Get("Idempotency-Key") != "" }

// routeIDOf returns the id of a request's response. It is stored format.
func routeIDOf(r *http.Request, callerAndKey string) messageID {
	if r.Pattern == "" { // then there can be any number of paths: too many for the names of handlers
		return messageID{r.Method, shorten(callerAndKey + " " + r.URL.EscapedPath())}
	}
	return messageID{shorten(routeName(r)), shorten(callerAndKey)}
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
	return hashID(identity)
}

func hashID(identity string) string { return fmt.Sprintf("sha256:%x", sha256.Sum256([]byte(identity))) }
