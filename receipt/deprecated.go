package receipt

import "context"

// Once calls [GetOrPropose].
//
// Deprecated: Use [GetOrPropose]. The function runs outside of a transaction, so it can run more than once.
func Once(ctx context.Context, s Store, effect Effect, propose func(ctx context.Context) (Proposal, error)) (Result, error) {
	return GetOrPropose(ctx, s, effect, propose)
}
