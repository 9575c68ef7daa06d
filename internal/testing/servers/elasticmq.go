package servers

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"syscall"
)

const (
	elasticMQVersion = "1.6.14"
	elasticMQImage   = "softwaremill/elasticmq:" + elasticMQVersion
)

var elasticMQPackage = javaPackage{group: "org.elasticmq", name: "elasticmq-server_2.13", version: elasticMQVersion}

// elasticMQOptions returns the Java options of an ElasticMQ, which imitates Amazon SQS. It
// writes queues and messages to the database file at once, so that they survive a kill.
func elasticMQOptions(host string, port int, database string) []string {
	return []string{
		"-Drest-sqs.bind-hostname=" + host, "-Drest-sqs.bind-port=" + strconv.Itoa(port), "-Drest-stats.enabled=false",
		"-Dnode-address.host=127.0.0.1", "-Dnode-address.port=" + strconv.Itoa(port),
		"-Dmessages-storage.enabled=true", "-Dmessages-storage.uri=jdbc:h2:" + database + ";WRITE_DELAY=0",
	}
}

func elasticMQServer(h host, port int) *server {
	return &server{
		address: "http://" + localAddress(port),
		ready: func(ctx context.Context) error {
			_, err := exchange(ctx, port, []byte("GET /?Action=ListQueues HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n"), len("HTTP"))
			return err
		},
		host: h,
	}
}

func startMavenElasticMQ(ctx context.Context) (*server, error) {
	java, err := javaCommand(ctx, elasticMQPackage)
	if err != nil {
		return nil, err
	}
	return retryPorts(func(port int) (*server, error) {
		folder, err := newFolder("elasticmq", nil)
		if err != nil {
			return nil, err
		}
		command := slices.Concat(java, elasticMQOptions("127.0.0.1", port, "./queues"), []string{"org.elasticmq.server.Main"})
		return startServer(ctx, elasticMQServer(&process{folder: folder, stop: syscall.SIGKILL, command: command}, port))
	})
}

func startElasticMQContainer(ctx context.Context) (*server, error) {
	if err := checkDocker(ctx); err != nil {
		return nil, err
	}
	return retryPorts(func(port int) (*server, error) {
		options := strings.Join(elasticMQOptions("0.0.0.0", port, "/tmp/queues"), " ")
		c := &container{arguments: []string{
			"--publish", localAddress(port) + ":" + strconv.Itoa(port), "--env", "JAVA_TOOL_OPTIONS=" + options, elasticMQImage,
		}}
		return startServer(ctx, elasticMQServer(c, port))
	})
}
