package idempotency

import (
	"context"
	"encoding/json"
	"net/http"
	"net/url"
	"strings"

	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/internal/handlertx"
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
