package idempotency

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"strings"

	"github.com/countersign/countersign/once"
)

// The pattern of a mounted route lacks the mount's prefix. So another name of its shape may be its earlier name, or
// that of another route, or both. A link under that name would take a key from the other route. Therefore:
//
//  1. Each request stores its route's name under its key, mount and shape. Requests meet there, and not at a head.
//  2. Older releases have stored nothing there. Their responses are found under the first names, as in renaming.go.
//  3. Each name has a list of first names of its own. That it exists tells unmounted routes not to take the name as
//     their head. We rejected a list for each mount, because a prefix can have a variable, such as a tenant.

// mountsHandler has the name under which the response to a mounted request is stored. It is stored format.
const mountsHandler = "countersign:mounts"

// mountOf returns what outer handlers have cut from the beginning of the path, as [http.StripPrefix] does. If they
// have changed it in another way, it returns the whole path that the client has sent.
func mountOf(r *http.Request) string {
	if r.RequestURI == r.URL.Path && !strings.ContainsAny(r.RequestURI, "%?") { // the usual case needs no parsing
		return ""
	}
	sent, err := url.ParseRequestURI(r.RequestURI)
	if err != nil { // no server has received the request
		return ""
	}
	return strings.TrimSuffix(sent.Path, r.URL.Path)
}

// isMounted reports whether the route is mounted and has variables. Without variables, it can't be renamed.
func (a *answers[T]) isMounted() bool { return a.mount != "" && a.shape.text != "" }

// mountedNamesKey returns the identity of a mounted route's first names. It is stored format.
func mountedNamesKey(route string) once.Key {
	return once.Key{Handler: shapesHandler, ID: shorten("mounted " + route)}
}

// firstUnmounted returns the first of names that no mounted route is known to have, or else fallback.
func firstUnmounted(ctx context.Context, tx once.Tx, names []string, fallback string) (string, error) {
	for _, name := range names {
		if record, err := tx.LockMessage(ctx, mountedNamesKey(name)); record == nil || err != nil {
			return name, err
		}
	}
	return fallback, nil
}

// mountID returns the id that a request has under all names of its mounted route. It is stored format.
func (a *answers[T]) mountID(key once.Key) messageID {
	return messageID{mountsHandler, shorten(fmt.Sprintf("%s %q %q", key.ID, a.mount, a.shape.text))}
}

// followMount returns the response under the name that named has. named is the record of [answers.mountID].
func followMount(ctx context.Context, tx once.Tx, key once.Key, named *once.Record) (*once.Record, error) {
	if len(named.Answer) == 0 { // erased
		return named, nil
	}
	var name string
	if err := json.Unmarshal(named.Answer, &name); err != nil {
		return nil, err
	}
	return lockLinked(ctx, tx, messageID{name, key.ID}.in(key), named)
}
