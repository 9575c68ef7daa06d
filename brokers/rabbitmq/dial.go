package rabbitmq

import (
	"context"
	"fmt"
	"time"

	"github.com/countersign/countersign"
	amqp "github.com/rabbitmq/amqp091-go"
)

// A Dial returns a new connection each time, which its caller then owns and closes. It is called again after a connection was
// lost. An error that matches [countersign.ErrClosed] ends a source.
//
// Leave the connection's Recovery unset. A recovered channel uses its delivery tags again, so a late acknowledgment would remove
// another message. Such a connection is refused with a [*countersign.MalformedError].
type Dial func() (*amqp.Connection, error)

// connect calls d, and refuses what can't be used.
func (d Dial) connect() (*amqp.Connection, error) {
	conn, err := d()
	switch {
	case err != nil:
		return nil, fmt.Errorf("rabbitmq: dial: %w", err)
	case conn == nil:
		return nil, &countersign.MalformedError{Field: "rabbitmq.Dial", Reason: "has returned neither a connection nor an error: return the results of amqp.Dial"}
	case conn.IsRecoveryEnabled():
		closeConnection(conn)
		return nil, &countersign.MalformedError{
			Field:  "connection's Config.Recovery",
			Reason: "is set, so a late acknowledgment could remove another message: leave it out, because Dial is called again",
		}
	}
	return conn, nil
}

// closeTimeout is how long closing waits for the broker. A blocked connection never answers.
const closeTimeout = 5 * time.Second

func closeConnection(conn *amqp.Connection) {
	_ = conn.CloseDeadline(time.Now().Add(closeTimeout)) // its socket is closed in any case
}

// await runs f and waits for it until ctx ends. The client's calls take no context, and wait for as
// long as the connection lives.
func await(ctx context.Context, f func() error) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	done := make(chan error, 1)
	go func() { done <- f() }()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}
