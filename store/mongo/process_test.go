package mongo_test

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/storetest"
	"github.com/stretchr/testify/assert"
	"go.mongodb.org/mongo-driver/v2/bson"
	driver "go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

// TestCrashLadder kills a child process before the commands that it sends and the replies that it reads, in turn.
func TestCrashLadder(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	storetest.CrashLadder(t, backendtest.SampleSteps(ladder(t), 7))
}

// TestCrashAppends kills child processes there at random.
func TestCrashAppends(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	storetest.CrashAppends(t, ladder(t))
}

// ladder reaches a fresh database, and steps around what passes the network.
func ladder(t *testing.T) storetest.Ladder {
	serverenv.Mongo.Address(t) // skips here, and not inside of a step
	return storetest.Ladder{
		Effects: backendtest.Limit(400),
		New: func(step storetest.T) string { // only the parent process calls it, and so starts a server
			d := serverDatabases(t)
			name := d.take(step)
			step.Cleanup(func() { _ = os.Remove(sessionsOf(name)) })
			assert.NoError(step, mongo.Migrate(step.Context(), d.client, &mongo.Options{Database: name, BusyTimeout: patience}))
			return name + " " + d.uri
		},
		Open: openWithSteps,
	}
}

// openWithSteps opens a location, which is a database's name and its server.
func openWithSteps(ctx context.Context, location string, step func()) (storetest.Backend, error) {
	name, uri, _ := strings.Cut(location, " ")
	stepAt := func(command []byte) error {
		if !named(command, "killSessions") { // that one is the test's
			step()
		}
		return nil
	}
	send := func(command []byte) error { return errors.Join(stepAt(command), remember(name, command)) }
	client, err := driver.Connect(options.Client().ApplyURI(uri).SetMonitor(mongo.Monitor(nil)).SetDialer(wireDialer{&wire{send: send, reply: stepAt}}))
	if err != nil {
		return nil, err
	}
	s := &owningStore{client: client}
	err = endSessionsOf(ctx, client, name)
	if err == nil {
		s.Store, err = mongo.New(ctx, client, &mongo.Options{Database: name, BusyTimeout: patience})
	}
	if err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

// A server ends the transaction of a client that is gone after a minute, which
// would be a minute for each step. So a child notes the sessions that it uses,
// and whoever opens the database after it ends them.
func sessionsOf(database string) string {
	return filepath.Join(os.TempDir(), database+".sessions")
}

// remember notes the session of a command that begins a transaction.
func remember(database string, command []byte) error {
	const header = 21 // of a message with one section
	doc := bson.Raw(command[header:])
	if _, err := doc.LookupErr("startTransaction"); err != nil {
		return nil
	}
	f, err := os.OpenFile(sessionsOf(database), os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	_, err = fmt.Fprintln(f, hex.EncodeToString(doc.Lookup("lsid").Document()))
	return err
}

func endSessionsOf(ctx context.Context, client *driver.Client, database string) error {
	noted, err := os.ReadFile(sessionsOf(database))
	if err != nil || len(noted) == 0 {
		return nil // nobody was here before; an empty list would end everybody's sessions
	}
	var ids []bson.Raw
	for line := range strings.Lines(string(noted)) {
		id, err := hex.DecodeString(strings.TrimSpace(line))
		if err != nil {
			return err
		}
		ids = append(ids, id)
	}
	return client.Database("admin").RunCommand(ctx, bson.D{{Key: "killSessions", Value: ids}}).Err()
}
