// The go-zookeeper workload; cluster.py describes its commands.
//
//	go-workload REPLIES HOSTS TIMEOUT
//	go-workload lock HOSTS TIMEOUT NAME    takes the lock, publishes NAME in /holder, and waits to be killed
package main

import (
	"bufio"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/go-zookeeper/zk"
)

var private = zk.DigestACL(zk.PermAll, "go", "secret")

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

// retry repeats an operation for as long as it fails for lack of a connection.
func retry(operation func() error) error {
	for {
		err := operation()
		var network interface{ Timeout() bool }
		if !errors.Is(err, zk.ErrConnectionClosed) && !errors.Is(err, zk.ErrNoServer) && !errors.As(err, &network) {
			return err
		}
		time.Sleep(100 * time.Millisecond)
	}
}

func connect() *zk.Conn {
	timeout, err := time.ParseDuration(os.Args[3])
	check(err)
	conn, _, err := zk.Connect(strings.Split(os.Args[2], ","), timeout, zk.WithEventCallback(func(event zk.Event) {
		if event.State == zk.StateExpired {
			log.Fatal("session expired")
		}
	}))
	check(err)
	check(retry(func() error { return conn.AddAuth("digest", []byte("go:secret")) }))
	return conn
}

func holdLock(name string) {
	conn := connect()
	check(zk.NewLock(conn, "/lock", zk.WorldACL(zk.PermAll)).Lock())
	// The previous holder's nodes were deleted together, so this fails if the lock has two holders.
	_, err := conn.Create("/holder", []byte(name), zk.FlagEphemeral, zk.WorldACL(zk.PermAll))
	check(err)
	select {}
}

// write appends a record and increments the version of /records in one transaction, which another session must observe.
func write(writer, watcher *zk.Conn, record int) {
	var events <-chan zk.Event
	check(retry(func() (err error) {
		if _, err = watcher.Sync("/records"); err == nil {
			_, _, events, err = watcher.GetW("/records")
		}
		return err
	}))
	data := []byte(strconv.Itoa(record))
	attempts := 0
	err := retry(func() error {
		attempts++
		_, err := writer.Multi(
			&zk.SetDataRequest{Path: "/records", Data: data, Version: int32(record)},
			&zk.CreateRequest{Path: "/records/r-", Data: data, Acl: private, Flags: zk.FlagSequence})
		return err
	})
	// After a connection loss, a version conflict means that an earlier attempt was committed.
	if attempts == 1 || !errors.Is(err, zk.ErrBadVersion) {
		check(err)
	}
	if event := <-events; event.Type != zk.EventNodeDataChanged {
		log.Panicf("unexpected event %v", event)
	}
}

func read(conn *zk.Conn) string {
	names, _, err := conn.Children("/records")
	check(err)
	var records []string
	for _, name := range names {
		data, _, err := conn.Get("/records/" + name)
		check(err)
		records = append(records, string(data))
	}
	return strings.Join(records, " ")
}

func main() {
	if os.Args[1] == "lock" {
		holdLock(os.Args[4])
	}
	replies, err := os.OpenFile(os.Args[1], os.O_WRONLY, 0)
	check(err)
	writer, watcher := connect(), connect()
	_, err = writer.Create("/records", nil, 0, private)
	check(err)
	for commands := bufio.NewScanner(os.Stdin); commands.Scan(); {
		reply := "ok"
		if commands.Text() == "read" {
			reply = read(watcher)
		} else {
			var record int
			_, err = fmt.Sscanf(commands.Text(), "write %d", &record)
			check(err)
			write(writer, watcher, record)
		}
		_, err = fmt.Fprintln(replies, reply)
		check(err)
	}
}
