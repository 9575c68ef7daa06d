package sqs

import (
	"errors"
	"maps"
	"strings"

	"github.com/aws/smithy-go"
	"github.com/countersign/countersign/internal/broker"
)

// optionalHeaders are the attributes that give way to prepared ones, in this order. The publisher has up to ten
// attributes, so leaving these out always makes room for four. A source needs none of them for a message's key, kind,
// order or payload.
var optionalHeaders = []string{HeaderCodecVersion, HeaderEffect, broker.HeaderTracestate, broker.HeaderTraceparent}

// mergeAttributes returns a new map with the prepared attributes and the publisher's own. It leaves out as many of the
// publisher's optional ones as the limit demands, and can still have too many.
func mergeAttributes(prepared attributes, own map[string]string) attributes {
	all := make(attributes, len(prepared)+len(own))
	maps.Copy(all, prepared)
	for name, value := range own {
		all[name] = newAttribute(value)
	}
	for _, name := range optionalHeaders {
		if _, isOwn := own[name]; isOwn && len(all) > maxAttributes {
			delete(all, name)
		}
	}
	return all
}

// isInvalidRequest reports whether SQS has refused a prepared request as it is, or the client has, as it does for an
// attribute without a DataType.
func isInvalidRequest(err error) bool {
	_, isIncomplete := errors.AsType[smithy.InvalidParamsError](err)
	isInvalidAttribute := strings.HasPrefix(errorCode(err), "InvalidAttribute") // ElasticMQ's code for a name or a value
	return isIncomplete || isInvalidAttribute || isInvalidMessage(err)
}
