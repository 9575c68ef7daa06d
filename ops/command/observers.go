package command

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/ops/internal/wording"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store"
)

var dropObserverCommand = command{
	name: "drop-observer", args: "OBSERVER", example: `-reason "replaced by balances-2" balances`,
	about:  "Remove an observer that your program no longer runs, which ends its alerts. If a process starts it again, it gets all events again.",
	access: Write, own: (*call).isSubject, min: 1, most: 1, run: dropObserver, flags: func(o *options, f *flag.FlagSet) {
		acting(o, f)
		f.StringVar(&o.tenant, "tenant", "", "only records of the namespace with this `name`")
	},
}

var errRollBack = errors.New("the dry run has ended")

func dropObserver(ctx context.Context, c *call) (bool, error) {
	if strings.TrimSpace(c.reason) == "" || c.reason == placeholderReason {
		return false, c.misused("-reason must say why")
	}
	if err := countersign.CheckIdentity("operator", c.operator); err != nil {
		return false, err
	}
	key, err := c.observerNamed(ctx, c.args[0])
	if err != nil {
		return false, err
	}
	drop := func(ctx context.Context, db store.Backend) error {
		return store.Wrap(db).DropObserver(ctx, eventlog.DropObserver{Key: key, Operator: c.operator, Reason: c.reason})
	}
	if c.dryRun {
		err = store.Atomically(ctx, c.db, func(ctx context.Context, tx store.Backend) error {
			if err := drop(ctx, tx); err != nil {
				return err
			}
			return errRollBack
		})
	} else {
		err = drop(ctx, c.db)
	}
	if _, isHeld := errors.AsType[*eventlog.ObserverHeldError](err); isHeld {
		return false, fmt.Errorf("%w: remove the observer from your program, and deploy that first", err)
	}
	if err != nil && !errors.Is(err, errRollBack) {
		return false, err
	}
	return false, c.printDone(wording.DropAction, ops.Item{Subject: subjectOfObserver(key), State: "dropped", Name: key.Name, Tenant: key.Sequence.Namespace.Name})
}

// observerNamed returns the observer that has a name, or a subject as status prints it.
func (c *call) observerNamed(ctx context.Context, arg string) (eventlog.ObserverKey, error) {
	observers, err := c.db.ListObservers(ctx)
	if err != nil {
		return eventlog.ObserverKey{}, err
	}
	var key eventlog.ObserverKey
	var found []ops.Item
	var ofProjection eventlog.ObserverKey
	for _, o := range observers {
		subject := subjectOfObserver(o.Key)
		isNamed := o.Key.Name == arg || subject == countersign.Subject(arg)
		if isNamed && (c.tenant == "" || c.tenant == o.Key.Sequence.Namespace.Name) {
			key = o.Key
			found = append(found, ops.Item{Subject: subject})
		}
		if o.Key == projection.Key(arg) {
			ofProjection = o.Key
		}
	}
	switch {
	case len(found) == 1:
		return key, nil
	case len(found) > 1:
		return key, severalError(fmt.Sprintf("there are several observers %q: add -tenant, or pass one of these record names", arg), found)
	case ofProjection.Name != "":
		return ofProjection, nil // the store says why not
	}
	return key, &eventlog.UnknownObserverError{Observer: eventlog.ObserverKey{Name: arg}}
}

// subjectOfObserver returns the subject of all partitions of an observer.
func subjectOfObserver(key eventlog.ObserverKey) countersign.Subject {
	ns := key.Sequence.Namespace
	return countersign.NewSubject(countersign.PartitionSubject, ns.EventStore, ns.Name, key.Sequence.Name, key.Name, "")
}
