package mongo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
	"go.mongodb.org/mongo-driver/v2/mongo/readconcern"
	"go.mongodb.org/mongo-driver/v2/mongo/readpref"
	"go.mongodb.org/mongo-driver/v2/mongo/writeconcern"
)

// This file has the commands of a [heartbeat].
//
// A list is silent if its last write was five beats ago. Three were too few for live processes on an overloaded machine. But all lists
// look silent after a failover, a stall of the server, or a pause of the process that looks. So a store judges only after so many of its
// own beats in a row were on time.
const (
	silentBeats = 5
	lateBeat    = 2 * beatInterval // from the end of one beat to that of the next
)

// A sessionList is the document of one store.
type sessionList struct {
	ID       string     `bson:"_id"`
	At       time.Time  `bson:"at"` // by the server's clock
	Sessions []bson.Raw `bson:"sessions"`
}

// coordinationOn returns the collection of the lists of sessions, and of the tickets. It has no part of the stored data: a failover
// can lose its writes, and the first write creates it.
//
// Write to it with UpdateMany and DeleteMany, also for one document, because those are no retryable writes. The server notes a retryable
// write in the record of its session, which the driver then gives to a transaction. Nobody has waited for a majority, so on a busy server
// that transaction's snapshot can be older than the note. Its commit then has a write conflict, and the user's handler runs again.
func (s *Store) coordinationOn(client *mongo.Client) *mongo.Collection {
	o := options.Collection().SetWriteConcern(writeconcern.W1()).SetReadConcern(readconcern.Local()).SetReadPreference(readpref.Primary())
	return client.Database(s.options.Database).Collection(s.options.Prefix+"coordination", o)
}

// A beater is the state of a heartbeat's goroutine.
type beater struct {
	*heartbeat
	spare *mongo.Client // nil until the first tick, and without spareOptions
	// user is who the client is logged in as, or nil before the first write. The server ends only the sessions of the same user.
	user *string

	// listedAt is when the last successful write was sent, or zero if the store has no list.
	listedAt time.Time

	lastBeat      time.Time
	timelyBeats   int
	writes, kills refusals
}

// tick writes the list, and ends the sessions of silent stores.
func (b *beater) tick() {
	b.connect()
	err := b.write()
	b.timelyBeats++
	if err != nil || !b.lastBeat.IsZero() && time.Since(b.lastBeat) > lateBeat {
		b.timelyBeats = 0
	}
	b.lastBeat = time.Now()
	if b.timelyBeats >= silentBeats && !b.kills.isPaused() {
		b.noteResult(&b.kills, b.endSilentSessions(b.client()))
	}
}

// connect makes the spare client. A process that ends within a second never needs it.
func (b *beater) connect() {
	if b.spare == nil && b.spareOptions != nil {
		b.spare, _ = mongo.Connect(b.spareOptions) // the store's client has had the same options
	}
}

// client returns the client for the beats.
func (b *beater) client() *mongo.Client { return cmp.Or(b.spare, b.store.client) }

func (b *beater) disconnect() {
	if b.spare != nil {
		ctx, cancel := context.WithTimeout(context.Background(), lastPatience)
		defer cancel()
		_ = b.spare.Disconnect(ctx)
	}
}

var errRefusedBefore = errors.New("mongo: the server has refused the list of sessions")

// write replaces the store's list, and lets the transactions begin that wait for that.
func (b *beater) write() error {
	change := b.nextChange()
	defer close(change.written)
	err := errRefusedBefore
	if !b.writes.isPaused() {
		err = b.sendList(change)
		b.noteResult(&b.writes, err)
	}
	b.mu.Lock()
	b.hasWriteFailed = err != nil
	b.mu.Unlock()
	if err == nil {
		b.releaseSessions(change.unlisted)
	}
	return err
}

func (b *beater) sendList(change listChange) (err error) {
	ctx, cancel := context.WithTimeout(b.ctx, beatTimeout)
	defer cancel()
	if b.user == nil {
		if b.user, err = userOf(ctx, b.client()); err != nil {
			return err
		}
	}
	update := bson.D{{Key: "$currentDate", Value: bson.M{"at": true}}, {Key: "$set", Value: bson.M{"user": *b.user, "sessions": change.ids}}}
	sentAt := time.Now()
	_, err = b.listsFor(change.unlisted).UpdateMany(ctx, byID(b.id), update, options.UpdateMany().SetUpsert(true))
	if err != nil || b.mayHaveBeenSilent() { // a failed write can still arrive, and replace a later list
		b.expectKill()
	}
	if err == nil {
		b.listedAt = sentAt
	}
	return err
}

// listsFor returns the collection for a write that takes some sessions off the list, which no failover may undo.
func (b *beater) listsFor(unlisted []*listedSession) *mongo.Collection {
	lists := b.store.coordinationOn(b.client())
	if len(unlisted) == 0 {
		return lists
	}
	return lists.Clone(options.Collection().SetWriteConcern(writeconcern.Majority()))
}

// mayHaveBeenSilent reports whether another store can have found the list silent since its last write. One beat is
// the margin for the server's clock.
func (b *beater) mayHaveBeenSilent() bool {
	return !b.listedAt.IsZero() && time.Since(b.listedAt) >= (silentBeats-1)*beatInterval
}

// userOf returns a text for the user of a client, also on a server without users.
func userOf(ctx context.Context, client *mongo.Client) (*string, error) {
	var status struct {
		AuthInfo struct {
			Users []struct{ User, DB string } `bson:"authenticatedUsers"`
		} `bson:"authInfo"`
	}
	if err := client.Database("admin").RunCommand(ctx, bson.M{"connectionStatus": 1}).Decode(&status); err != nil {
		return nil, err
	}
	return new(fmt.Sprint(status.AuthInfo.Users)), nil
}

// deleteOwnList deletes the list, and then releases its sessions.
func (b *beater) deleteOwnList(sessions []*listedSession) {
	if b.user != nil { // otherwise no list was ever sent
		ctx, cancel := context.WithTimeout(b.ctx, beatTimeout)
		defer cancel()
		if _, err := b.listsFor(sessions).DeleteMany(ctx, byID(b.id)); err != nil {
			b.forgetSessions(sessions) // another store can kill them at any later time
			return
		}
	}
	if b.mayHaveBeenSilent() {
		b.expectKill()
	}
	b.listedAt = time.Time{}
	b.releaseSessions(sessions)
}

// endSilentSessions deletes a list only after its sessions have ended, and only if its store has not come back meanwhile.
func (b *beater) endSilentSessions(client *mongo.Client) error {
	ctx, cancel := context.WithTimeout(b.ctx, beatTimeout) // so a process that is paused here does not act on what it has read before
	defer cancel()
	lists := b.store.coordinationOn(client)
	silentSince := bson.M{"$subtract": bson.A{"$$NOW", (silentBeats * beatInterval).Milliseconds()}}
	cursor, err := lists.Find(ctx, bson.M{"user": *b.user, "$expr": bson.M{"$lte": bson.A{"$at", silentSince}}})
	if err != nil {
		return err
	}
	var silent []sessionList
	if err := cursor.All(ctx, &silent); err != nil {
		return err
	}
	for _, list := range silent {
		if len(list.Sessions) > 0 { // the command with an empty list would end all sessions of the user
			if err := client.Database("admin").RunCommand(ctx, bson.M{"killSessions": list.Sessions}).Err(); err != nil {
				return err
			}
		}
		if _, err := lists.DeleteMany(ctx, bson.M{"_id": list.ID, "at": list.At}); err != nil {
			return err
		}
	}
	return nil
}
