// Logins opens many Kafka connections with TLS and SCRAM-SHA-512, for test_security_load.py. One
// Python thread cannot finish thousands of simultaneous handshakes within the server's time limits.
//
// Usage: PASSWORD=... logins COUNT ADDRESS [OTHER_ADDRESS...]
//
// It prints a line when all clients have logged in as admin. With other addresses, each client
// then waits until its connection ends, logs in at one of them, and prints its number of retries.
package main

import (
	"crypto/hmac"
	"crypto/pbkdf2"
	"crypto/sha512"
	"crypto/subtle"
	"crypto/tls"
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"io"
	"math/rand"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"
)

const saslHandshake, saslAuthenticate = 17, 36

var (
	// The clients share the machine with the servers, so they save the work of verifying them.
	settings = &tls.Config{InsecureSkipVerify: true, CurvePreferences: []tls.CurveID{tls.X25519}}
	salting  sync.Once
	salted   []byte
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func sign(key []byte, text string) []byte {
	mac := hmac.New(sha512.New, key)
	mac.Write([]byte(text))
	return mac.Sum(nil)
}

func call(connection *tls.Conn, api byte, text string) (string, error) {
	frame := binary.BigEndian.AppendUint32([]byte{0, api, 0, 0, 0, 0, 0, 1, 0, 0}, uint32(len(text)))
	if api == saslHandshake {
		frame = []byte{0, api, 0, 1, 0, 0, 0, 1, 0, 0, 0, byte(len(text))}
	}
	frame = append(frame, text...)
	size := binary.BigEndian.AppendUint32(nil, uint32(len(frame)))
	if _, err := connection.Write(append(size, frame...)); err != nil {
		return "", err
	}
	if _, err := io.ReadFull(connection, size); err != nil {
		return "", err
	}
	response := make([]byte, binary.BigEndian.Uint32(size))
	if _, err := io.ReadFull(connection, response); err != nil {
		return "", err
	}
	if binary.BigEndian.Uint16(response[4:]) != 0 {
		panic(fmt.Sprintf("the login was rejected: %q", response))
	}
	return string(response[12:]), nil
}

func authenticate(connection *tls.Conn) error {
	if _, err := call(connection, saslHandshake, "SCRAM-SHA-512"); err != nil {
		return err
	}
	first := fmt.Sprintf("n=admin,r=%d", rand.Uint64())
	challenge, err := call(connection, saslAuthenticate, "n,,"+first)
	if err != nil {
		return err
	}
	parts := strings.Split(challenge, ",")
	salting.Do(func() {
		salt, iterations := must(base64.StdEncoding.DecodeString(parts[1][2:])), must(strconv.Atoi(parts[2][2:]))
		salted = must(pbkdf2.Key(sha512.New, os.Getenv("PASSWORD"), salt, iterations, sha512.Size))
	})
	key, last := sign(salted, "Client Key"), "c=biws,"+parts[0]
	stored := sha512.Sum512(key)
	subtle.XORBytes(key, key, sign(stored[:], first+","+challenge+","+last))
	_, err = call(connection, saslAuthenticate, last+",p="+base64.StdEncoding.EncodeToString(key))
	return err
}

// logIn retries as Kafka's clients do, after 0.1 to 1 s.
func logIn(addresses []string) (*tls.Conn, int) {
	for retries := 0; ; retries++ {
		if connection, err := tls.Dial("tcp", addresses[rand.Intn(len(addresses))], settings); err == nil {
			if authenticate(connection) == nil {
				return connection, retries
			}
			connection.Close()
		}
		time.Sleep(time.Duration(100+rand.Intn(900)) * time.Millisecond)
	}
}

func main() {
	time.AfterFunc(2*time.Minute, func() { panic("the clients did not finish") })
	connections := make([]*tls.Conn, must(strconv.Atoi(os.Args[1])))
	forEach := func(parallel int, work func(int)) {
		slots := make(chan bool, parallel)
		for index := range connections {
			slots <- true
			go func() { work(index); <-slots }()
		}
		for range parallel {
			slots <- true
		}
	}
	forEach(64, func(index int) {
		connections[index], _ = logIn(os.Args[2:3])
		// A node limits its connections, so only the clients that will reconnect keep theirs.
		if len(os.Args) == 3 {
			connections[index].Close()
		}
	})
	fmt.Println("connected")
	if len(os.Args) > 3 {
		forEach(len(connections), func(index int) {
			connections[index].Read(make([]byte, 1))
			connections[index].Close()
			connection, retries := logIn(os.Args[3:])
			connections[index] = connection
			fmt.Println(retries)
		})
	}
}
