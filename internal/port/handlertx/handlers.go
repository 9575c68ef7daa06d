package handlertx

import "context"

// A Lister returns the names of the handlers that have answers and begin with prefix, in ascending order.
type Lister func(ctx context.Context, prefix string) ([]string, error)

// A Carrier gives the transaction that embeds it a [Lister], and no exported method.
type Carrier struct{ list *Lister } // a pointer, so that it is comparable

func (c Carrier) lister() *Lister { return c.list }

// Carry returns the carrier of list.
func Carry(list Lister) Carrier { return Carrier{&list} }

// ListHandlers calls the [Lister] of a transaction. It finds nothing behind a wrapper that hides the carrier.
func ListHandlers(ctx context.Context, tx any, prefix string) ([]string, error) {
	carrier, ok := tx.(interface{ lister() *Lister })
	if !ok || carrier.lister() == nil {
		return nil, nil
	}
	return (*carrier.lister())(ctx, prefix)
}
