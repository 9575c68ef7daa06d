package sqs

import (
	"errors"
	"net/http"
	"regexp"
	"strconv"
	"strings"

	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/aws/smithy-go"
	smithyhttp "github.com/aws/smithy-go/transport/http"
)

func errorCode(err error) string {
	if apiErr, ok := errors.AsType[smithy.APIError](err); ok {
		return apiErr.ErrorCode()
	}
	return ""
}

// isDenied reports whether a permission is missing. Expired credentials have the same HTTP status, but other codes.
func isDenied(err error) bool { return strings.HasPrefix(errorCode(err), "AccessDenied") }

func isMissingQueue(err error) bool {
	_, found := errors.AsType[*types.QueueDoesNotExist](err)
	return found || errorCode(err) == "AWS.SimpleQueueService.NonExistentQueue"
}

// isInvalidMessage reports whether a queue refuses a message as it is: for its size, its characters or its attributes.
func isInvalidMessage(err error) bool {
	_, tooLarge := sizeLimit(err)
	code := errorCode(err)
	return tooLarge || code == "InvalidMessageContents" || code == "InvalidParameterValue"
}

// SQS has no error code for a message that is too large: it names the limit in an InvalidParameterValue.
var sizeLimitText = regexp.MustCompile(`must be shorter than (\d+) bytes`)

// sizeLimit reports whether err refuses a message as too large. The limit is 0 if it doesn't say.
func sizeLimit(err error) (limit int, tooLarge bool) {
	if apiErr, ok := errors.AsType[smithy.APIError](err); ok {
		if match := sizeLimitText.FindStringSubmatch(apiErr.ErrorMessage()); match != nil {
			limit, _ = strconv.Atoi(match[1])
			return limit, true
		}
		if apiErr.ErrorMessage() == "MessageTooLong" { // ElasticMQ
			return 0, true
		}
	}
	response, ok := errors.AsType[*smithyhttp.ResponseError](err)
	return 0, ok && response.HTTPStatusCode() == http.StatusRequestEntityTooLarge
}
