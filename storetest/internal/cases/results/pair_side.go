package results

import (
	"context"
	"errors"
	"iter"
	"reflect"
	"time"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest/internal/deep"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// A side is one of the two stores of a pair.
type side struct {
	handle   suite.Backend
	other    suite.Backend // stands for another process
	ordinals ordinals
}

func (s *side) Send(ctx context.Context, c Call, via Route) Reply {
	switch via {
	case InTransaction:
		return s.sendInTransaction(ctx, c, nil)
	case onOtherHandle:
		return s.invoke(ctx, s.other, c)
	default:
		return s.invoke(ctx, s.handle, c)
	}
}

// sendInTransaction sends a call in a transaction of its own. Its body returns end, also after a refusal.
func (s *side) sendInTransaction(ctx context.Context, c Call, end error) Reply {
	var r Reply
	err := s.handle.(store.Transactor).Atomically(ctx, func(ctx context.Context, tx store.Backend) error {
		if c.Method == "RecordAnswer" {
			if _, err := tx.(once.Tx).LockMessage(ctx, c.Args[0].(once.Record).Key); err != nil {
				return err
			}
		}
		r = s.invoke(ctx, tx, c)
		if (model.Answer{Err: r.err}).IsTransient() && contractError(r.err) == nil {
			return r.err // of the database, which may run the body again
		}
		return end
	})
	if err != nil {
		return newReply(nil, err)
	}
	r.noteSettlements()
	return r
}

// invoke calls a method of target with copies of the arguments, and then overwrites the copies.
func (s *side) invoke(ctx context.Context, target any, c Call) Reply {
	args := deep.Clone(c.Args)
	s.ordinals.resolve(&args)
	in := []reflect.Value{reflect.ValueOf(ctx)}
	for _, arg := range args {
		in = append(in, reflect.ValueOf(arg))
	}
	before := deep.Text(args)
	asked := time.Now()
	value, err := unpack(reflect.ValueOf(target).MethodByName(c.Method).Call(in))
	if deep.Text(args) != before {
		err = errors.New("the store modified the caller's request")
	}
	r := newReply(value, err)
	r.asked = asked
	r.noteSettlements()
	deep.Scribble(args)
	return r
}

// unpack returns the result and the error of a method. Of a stream it returns the first ones.
func unpack(out []reflect.Value) (any, error) {
	if stream, ok := out[0].Interface().(iter.Seq2[occurrence.Snapshot, error]); ok {
		for first, err := range stream {
			return first, err
		}
		return nil, context.Canceled // the only reason for which a stream may be empty
	}
	err, _ := out[len(out)-1].Interface().(error)
	if len(out) == 1 {
		return nil, err
	}
	return out[0].Interface(), err
}
