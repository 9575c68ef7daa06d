package idempotency

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/internal/handlertx"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/once"
)

// A response is stored under its route, which depends on the router. New middleware or a new group can change the
// route while the URL stays. So a request also stores a link to its response under its caller, its key and its URL:
//
//  1. The link's plain id is the id that the request would have without a pattern. So a response that is stored
//     there needs no link, and is found by every later route.
//  2. Ids outlast an erasure, and a path can have a name or a token in it. So unless the pattern spells out the
//     whole path, the link is stored under the hash of the plain id.
//  3. A request locks both ids together with those of its route, and so meets every other request for its URL.
//  4. A record of the route wins over a link. That keeps one key from being used for two paths of a route.
//
// A link has no data subject, because it has no content to erase. After an erasure, it leads to the erased response.

// urlIDs are the two ids under which a request meets the others for its URL. They are stored format.
type urlIDs struct {
	plain, hashed messageID
	isPathPublic  bool // the pattern has the whole path, so the link can have the plain id
}

// urlIDsOf returns the ids of a request. callerAndKey is the result of [Options.callerAndKey].
func urlIDsOf(r *http.Request, callerAndKey string) *urlIDs {
	path := stablePath(r)
	id := callerAndKey + " " + hostOf(r.Pattern) + path
	return &urlIDs{
		plain:        messageID{r.Method, shorten(id)},
		hashed:       messageID{r.Method, hashID(id)},
		isPathPublic: strings.HasSuffix(r.Pattern, path),
	}
}

// stablePath returns the path as it was before [http.StripPrefix]. If the program has rewritten the path in another
// way, as from a host or a header, it returns the new path: the one that was sent can then stand for several routes.
func stablePath(r *http.Request) string {
	path := r.URL.EscapedPath()
	if r.RequestURI == path { // the usual case needs no parsing
		return path
	}
	if sent, err := url.ParseRequestURI(r.RequestURI); err == nil && strings.HasSuffix(sent.EscapedPath(), path) {
		return sent.EscapedPath()
	}
	return path
}

// hostOf returns the host that a pattern names, or "". The request's own host would not do, because a retry can
// reach the same route under another name.
func hostOf(pattern string) string {
	methodAndHost, _, _ := strings.Cut(pattern, "/")
	return methodAndHost[strings.LastIndexAny(methodAndHost, " \t")+1:]
}

// findByURL returns the response that another route has stored for the request's URL, or nil.
func (a *answers[T]) findByURL(ctx context.Context, tx once.Tx, key once.Key, found records) (*once.Record, error) {
	if a.url == nil {
		return nil, nil
	}
	for _, id := range []messageID{a.url.plain, a.url.hashed} {
		record := found[id]
		if record == nil {
			continue
		}
		if target, isLink := targetOf(record); !isLink || target != idOf(key) {
			return follow(ctx, tx, key, record)
		}
		a.hasURLLink = true // pruning has deleted the route's response and not yet its link, so the request is new
	}
	return nil, nil
}

// linkFromURL stores the link by which [answers.findByURL] finds the response that has key.
func (a *answers[T]) linkFromURL(ctx context.Context, tx once.Tx, key once.Key) error {
	if a.url == nil || a.hasURLLink || a.url.plain == idOf(key) {
		return nil
	}
	if a.url.isPathPublic {
		return recordLink(ctx, tx, a.url.plain, key)
	}
	return recordLink(ctx, tx, a.url.hashed, key)
}

// recordLink stores a link under the id from, which leads to the response with the key to.
func recordLink(ctx context.Context, tx once.Tx, from messageID, to once.Key) error {
	link := handlertx.Link{AnsweredBy: to.Handler}
	if from.id != to.ID {
		link.ID = to.ID
	}
	return recordPointer(ctx, tx, from.in(to), link)
}

// recordPointer stores a value that only tells where a response is, and so belongs to no data subject.
func recordPointer(ctx context.Context, tx once.Tx, key once.Key, pointer any) error {
	text, err := json.Marshal(pointer)
	if err != nil {
		return err
	}
	return tx.RecordAnswer(datasubject.With(ctx, datasubject.Label{}), once.Record{Key: key, Answer: text})
}

// targetOf returns the id to which a record leads, if it is a link.
func targetOf(record *once.Record) (target messageID, isLink bool) {
	if record == nil || record.Refused {
		return messageID{}, false
	}
	target.handler, target.id, isLink = handlertx.Follow(record.ID, record.Answer)
	return target, isLink
}

// follow returns the record to which record leads if it is a link, and otherwise record, which can be nil.
func follow(ctx context.Context, tx once.Tx, key once.Key, record *once.Record) (*once.Record, error) {
	target, isLink := targetOf(record)
	if !isLink {
		return record, nil
	}
	return lockLinked(ctx, tx, target.in(key), record)
}

// lockLinked returns the record of target, which the record from leads to.
func lockLinked(ctx context.Context, tx once.Tx, target once.Key, from *once.Record) (*once.Record, error) {
	record, err := tx.LockMessage(ctx, target)
	if record == nil && err == nil { // pruning has deleted the response, and is about to delete the link
		return &once.Record{Key: from.Key}, nil // as if it was erased
	}
	return record, err
}

// A shape is a route without the names of its variables. Only their mounts tell routes of one shape apart.
// Shapes are stored, so they never change.
type shape struct {
	text   string // as in "POST /customers/{}/files/*"; "" if the route has no variables
	prefix string // what comes before the first variable
	isEcho bool   // see [shapeOf]
}

// shapeOf reads the variables of net/http and chi, which have braces, and those of echo, which begin with
// a colon or a star. Only echo lets the latter begin inside a segment. For the others, /orders:cancel and
// /orders:ship are different routes.
func shapeOf(route string, isEcho bool) shape {
	s := shape{isEcho: isEcho}
	if !strings.ContainsAny(route, "{:*") {
		return s
	}
	var text strings.Builder
	text.Grow(len(route))
	for i := 0; i < len(route); {
		beginsSegment := i > 0 && route[i-1] == '/'
		isEscaped := i > 0 && route[i-1] == '\\'
		var unnamed string
		var length int
		switch c := route[i]; {
		case c == '{':
			unnamed, length = bracedVariable(route[i:])
		case (c == ':' || c == '*') && !isEscaped && (beginsSegment || isEcho):
			unnamed, length = echoVariable(route[i:])
		}
		if length == 0 {
			text.WriteByte(route[i])
			i++
			continue
		}
		if s.prefix == "" {
			s.prefix = route[:i]
		}
		text.WriteString(unnamed)
		i += length
	}
	if s.prefix != "" {
		s.text = text.String()
	}
	return s
}

// has reports whether a route has this shape.
func (s shape) has(route string) bool { return shapeOf(route, s.isEcho).text == s.text }

// bracedVariable returns the variable that rest begins with, without its name. The length is 0 if there is none.
func bracedVariable(rest string) (unnamed string, length int) {
	depth := 0 // chi's regular expressions can have braces
	end := strings.IndexFunc(rest, func(c rune) bool {
		switch c {
		case '{':
			depth++
		case '}':
			depth--
		}
		return depth == 0
	})
	if end < 0 {
		return "", 0
	}
	name, expression, hasExpression := strings.Cut(rest[1:end], ":")
	switch {
	case name == "$": // the end of the path
		return "", 0
	case hasExpression: // it tells two routes of one router apart
		return "{:" + expression + "}", end + 1
	case strings.HasSuffix(name, "..."):
		return "*", end + 1
	}
	return "{}", end + 1
}

// echoVariable is [bracedVariable] for echo. A name ends with its segment, or before an escaped colon.
func echoVariable(rest string) (unnamed string, length int) {
	length = strings.IndexAny(rest, `/\`)
	if length < 0 {
		length = len(rest)
	}
	if rest[0] == '*' {
		return "*", length
	}
	return "{}", length
}

// A response is stored under the name of its route, which has the names of the path's variables. These steps keep
// the keys valid when a variable is renamed, also those that have no link from their URL (see [urlIDs]):
//
//  1. The first request to a [shape] stores the shape's first names: those that have responses by then, and a
//     head. That is its own name, unless only others have responses. The list never changes and is never
//     pruned, so each process reads it once.
//  2. A request locks its key under the first names and its own. So all requests of a shape meet at the head.
//     The other first names may be those of mounted routes, so a record there counts only if it is of the same
//     request. That includes the whole URL.
//  3. If its own name is not the head, it also stores a link under the head. Other names find the response by that.
//     And as each request inserts a record there, two can't both commit, even if one has read an old snapshot.
//
// So a route that was never renamed stores no such link. A link is no copy, so that one erasure removes the
// response. Mounted routes have no head: see [answers.mountID].

// shapesHandler has the first names of each shape as its answer. The shape is the id. It is stored format.
const shapesHandler = "countersign:routes"

// loadFirstNames sets a.firstNames.
func (a *answers[T]) loadFirstNames(ctx context.Context) error {
	if a.shape.text == "" {
		return nil
	}
	key := once.Key{Handler: shapesHandler, ID: shorten(a.shape.text)}
	if a.isMounted() {
		key = mountedNamesKey(a.route)
	}
	if known, ok := a.names.Load(key.ID); ok {
		a.firstNames = known.([]string)
		return nil
	}
	// In the request's transaction, the lock would hold up the whole route while the handler runs.
	err := a.db.InTx(ctx, func(ctx context.Context, tx T) (err error) {
		a.firstNames, err = a.registerNames(ctx, tx, key)
		return err
	})
	if err != nil {
		return err
	}
	a.names.Store(key.ID, a.firstNames)
	return nil
}

// registerNames returns the first names that are stored under key, and stores them if there are none.
func (a *answers[T]) registerNames(ctx context.Context, tx once.Tx, key once.Key) ([]string, error) {
	record, err := tx.LockMessage(ctx, key)
	if err != nil {
		return nil, err
	}
	var names []string
	if record != nil && json.Unmarshal(record.Answer, &names) == nil && len(names) > 0 {
		return names, nil
	}
	names, err = listHandlers(ctx, tx, a.shape.prefix)
	if err != nil {
		return nil, err
	}
	names = slices.DeleteFunc(names, func(name string) bool { return !a.shape.has(name) })
	head := a.route
	if !a.isMounted() && !slices.Contains(names, head) {
		if head, err = firstUnmounted(ctx, tx, names, a.route); err != nil {
			return nil, err
		}
	}
	names = withHead(names, head)
	if record != nil { // an operator has erased the list
		return names, nil
	}
	text, err := json.Marshal(names)
	if err != nil {
		return nil, err
	}
	ctx = countersign.WithDataSubject(ctx, "") // the list serves all callers
	return names, tx.RecordAnswer(ctx, once.Record{Key: key, Answer: text})
}

// withHead returns the names with head at their beginning, and nowhere else.
func withHead(names []string, head string) []string {
	others := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return name == head })
	return slices.Insert(others, 0, head)
}

// head returns the name under which all requests of the route store a record. For a mounted route, it is its own.
func (a *answers[T]) head() string {
	if len(a.firstNames) == 0 {
		return a.route
	}
	return a.firstNames[0]
}

// findUnderAllNames returns the record that the request has under a name of its route, or nil. It can be a link.
// A record under its own name wins.
func (a *answers[T]) findUnderAllNames(key once.Key, found records) *once.Record {
	if own := found[idOf(key)]; own != nil {
		return own
	}
	for _, name := range slices.Sorted(slices.Values(a.firstNames)) {
		record := found[messageID{name, key.ID}]
		if record != nil && (name == a.head() || record.BodySum == key.BodySum || a.hasContent(*record)) {
			return record
		}
	}
	return nil
}

// listHandlers returns the handlers that have answers and begin with prefix. It finds none in a store that has no port.
func listHandlers(ctx context.Context, tx once.Tx, prefix string) ([]string, error) {
	p := port.Of(tx)
	if p == nil {
		return nil, nil
	}
	return p.ListHandlers(ctx, prefix)
}

// The pattern of a mounted route lacks the mount's prefix. So another name of its shape may be its earlier name, or
// that of another route, or both. A link under that name would take a key from the other route. Therefore:
//
//  1. Each request stores its route's name under its key, mount and shape. Requests meet there, and not at a head.
//  2. Older releases have stored nothing there. Their responses are found under the first names: see
//     [answers.findUnderAllNames].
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
