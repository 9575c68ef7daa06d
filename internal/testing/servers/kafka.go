package servers

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
)

const kafkaClusterID = "Y291bnRlcnNpZ24tdGVzdA"

// A kafkaVersion is a release of Kafka that the tests run on.
type kafkaVersion string

const (
	kafka4 kafkaVersion = "4.4.0"
	kafka3 kafkaVersion = "3.9.1"
)

func (v kafkaVersion) image() string { return "apache/kafka:" + string(v) }

func (v kafkaVersion) javaPackage() javaPackage {
	return javaPackage{group: "org.apache.kafka", name: "kafka_2.13", version: string(v)}
}

// sources returns the ways to download this version.
func (v kafkaVersion) sources() []source {
	return []source{
		{name: "a Docker engine that can run " + v.image(), start: v.startContainer, installs: true},
		{name: needsMaven + v.javaPackage().String(), start: v.startFromMaven, installs: true},
	}
}

// kafkaSettings returns the settings of a cluster with one node that listens on the host. Topics
// keep Kafka's defaults. The other settings only shorten waits.
func kafkaSettings(host string, port, controllerPort int) []string {
	return []string{
		"process.roles=broker,controller",
		"node.id=1",
		"controller.quorum.voters=1@" + localAddress(controllerPort),
		"controller.listener.names=CONTROLLER",
		fmt.Sprintf("listeners=PLAINTEXT://%s:%d,CONTROLLER://%s", host, port, localAddress(controllerPort)),
		"advertised.listeners=PLAINTEXT://" + localAddress(port),
		"offsets.topic.replication.factor=1",
		"offsets.topic.num.partitions=1",
		"transaction.state.log.replication.factor=1",
		"transaction.state.log.min.isr=1",
		"transaction.state.log.num.partitions=1",
		"group.initial.rebalance.delay.ms=0",
		"group.min.session.timeout.ms=1000",
		"group.consumer.min.heartbeat.interval.ms=500",
		"group.consumer.heartbeat.interval.ms=500",
		"log.cleaner.backoff.ms=500",
		"log.cleaner.dedupe.buffer.size=8388608",
	}
}

func kafkaServer(h host, port int) *server {
	return &server{
		address: localAddress(port),
		ready:   func(ctx context.Context) error { return pingKafka(ctx, port) },
		host:    h,
	}
}

// kafkaCommands are the commands that format a data directory, and that run a node on it.
type kafkaCommands struct{ storage, start []string }

// findKafka finds Kafka's scripts in PATH. Some distributions drop their ending .sh.
func findKafka() (kafkaCommands, error) {
	for _, ending := range []string{".sh", ""} {
		storage, storageErr := exec.LookPath("kafka-storage" + ending)
		start, startErr := exec.LookPath("kafka-server-start" + ending)
		if storageErr == nil && startErr == nil {
			return kafkaCommands{storage: []string{storage}, start: []string{start}}, nil
		}
	}
	return kafkaCommands{}, fmt.Errorf("kafka-storage and kafka-server-start: %w", errAbsent)
}

// install downloads this version with Maven, unless that was done before.
func (v kafkaVersion) install(ctx context.Context) (kafkaCommands, error) {
	java, err := javaCommand(ctx, v.javaPackage())
	if err != nil {
		return kafkaCommands{}, err
	}
	return kafkaCommands{
		storage: slices.Concat(java, []string{"kafka.tools.StorageTool"}),
		start:   slices.Concat(java, []string{"kafka.Kafka"}),
	}, nil
}

// startKafka starts the Kafka whose scripts are in PATH.
func startKafka(ctx context.Context) (*server, error) {
	commands, err := findKafka()
	if err != nil {
		return nil, err
	}
	return commands.startAlone(ctx)
}

func (v kafkaVersion) startFromMaven(ctx context.Context) (*server, error) {
	commands, err := v.install(ctx)
	if err != nil {
		return nil, err
	}
	return commands.startAlone(ctx)
}

// startAlone starts a cluster of one node.
func (c kafkaCommands) startAlone(ctx context.Context) (*server, error) {
	return retryPorts(func(port int) (*server, error) {
		controllerPort, err := freePort()
		if err != nil {
			return nil, err
		}
		return c.startNode(ctx, port, kafkaSettings("127.0.0.1", port, controllerPort))
	})
}

// startNode formats a new data directory, and runs a node on it. Of two settings with one name, the later one counts.
func (c kafkaCommands) startNode(ctx context.Context, port int, settings []string) (*server, error) {
	folder, err := newFolder("kafka", nil)
	if err != nil {
		return nil, err
	}
	file := filepath.Join(folder, "server.properties")
	settings = append(settings, "log.dirs="+filepath.Join(folder, "data"))
	env := []string{"env", "LOG_DIR=" + folder} // the scripts would log next to themselves
	err = os.WriteFile(file, []byte(strings.Join(settings, "\n")), 0o600)
	if err == nil {
		_, err = runProgram(ctx, nil, slices.Concat(env, c.storage, []string{"format", "-t", kafkaClusterID, "-c", file})...)
	}
	if err != nil {
		return nil, errors.Join(err, os.RemoveAll(folder))
	}
	p := &process{folder: folder, stop: syscall.SIGKILL, command: slices.Concat(env, c.start, []string{file})}
	return startServer(ctx, kafkaServer(p, port))
}

// planKafka is the [clusterPlanner] of Kafka. Each node is a broker and a controller.
func planKafka(ctx context.Context, ports []int) (clusterPlan, error) {
	commands, err := findKafka()
	if err != nil {
		commands, err = kafka4.install(ctx)
	}
	if err != nil {
		return clusterPlan{}, err
	}
	controllerPorts, err := freePorts(len(ports))
	if err != nil {
		return clusterPlan{}, err
	}
	var voters []string
	for i, port := range controllerPorts {
		voters = append(voters, fmt.Sprintf("%d@%s", i+1, localAddress(port)))
	}
	return clusterPlan{startNode: func(i int) (*server, error) {
		return commands.startNode(ctx, ports[i], append(kafkaSettings("127.0.0.1", ports[i], controllerPorts[i]),
			fmt.Sprint("node.id=", i+1),
			"controller.quorum.voters="+strings.Join(voters, ","),
			fmt.Sprint("offsets.topic.replication.factor=", len(ports)),
			fmt.Sprint("min.insync.replicas=", len(ports)/2+1),
		))
	}}, nil
}

func (v kafkaVersion) startContainer(ctx context.Context) (*server, error) {
	if err := checkDocker(ctx); err != nil {
		return nil, err
	}
	return retryPorts(func(port int) (*server, error) {
		// Use the same port inside the container, where the broker must reach its advertised address too.
		arguments := []string{"--publish", localAddress(port) + ":" + strconv.Itoa(port)}
		for _, setting := range kafkaSettings("", port, 9093) {
			name, value, _ := strings.Cut(setting, "=")
			arguments = append(arguments, "--env", "KAFKA_"+strings.ToUpper(strings.ReplaceAll(name, ".", "_"))+"="+value)
		}
		return startServer(ctx, kafkaServer(&container{arguments: append(arguments, v.image())}, port))
	})
}

// pingKafka returns nil if the broker answers a request. It reads none before it has joined its cluster.
func pingKafka(ctx context.Context, port int) error {
	apiVersions := []byte{
		0, 0, 0, 10, // length
		0, 18, 0, 0, // ApiVersions, version 0
		0, 0, 0, 1, // correlation id
		0, 0, // empty client id
	}
	_, err := exchange(ctx, port, apiVersions, 8)
	return err
}
