// Package mongouri reads the connection strings of MongoDB, for the store and for the command.
package mongouri

import (
	"net/url"
	"strings"

	"github.com/countersign/countersign"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
	"go.mongodb.org/mongo-driver/v2/mongo/readconcern"
	"go.mongodb.org/mongo-driver/v2/mongo/readpref"
	"go.mongodb.org/mongo-driver/v2/mongo/writeconcern"
)

// ErrUnreadable never shows what the driver says of a connection string: it quotes
// parts of it.
var ErrUnreadable = &countersign.MalformedError{Field: "connection string", Reason: "can't be read as mongodb://[user:password@]host[:port][,…]/[database][?options], with the user and the password percent-encoded"}

// ClientOptions returns the options of a client that the library makes for itself.
func ClientOptions(uri string) (*options.ClientOptions, error) {
	o := options.Client().ApplyURI(uri).
		SetWriteConcern(writeconcern.Majority()).
		SetReadConcern(readconcern.Majority()).
		SetReadPreference(readpref.Primary()).
		SetRetryWrites(true).
		SetRetryReads(true)
	if o.Validate() != nil {
		return nil, ErrUnreadable
	}
	return o, nil
}

// Database returns the database that a connection string names, or nothing.
func Database(uri string) string {
	_, rest, _ := strings.Cut(uri, "://")
	rest, _, _ = strings.Cut(rest, "?")
	_, name, _ := strings.Cut(rest, "/")
	if decoded, err := url.PathUnescape(name); err == nil {
		return decoded
	}
	return name
}
