# One layer of as many megabytes as the file `megabytes` says. Every 10 MB are one random file of 5 MB and 250 text files,
# all different, so that no store can share their content.
FROM scratch
COPY busybox megabytes round /
SHELL ["/busybox", "sh", "-ec"]
RUN /busybox mkdir /bin /www; /busybox --install -s /bin; echo ok >/www/index.html; \
    for part in $(seq $(($(cat /megabytes) / 10))); do \
        mkdir /www/$part; cd /www/$part; \
        head -c 5000000 /dev/urandom >random; \
        awk -v part=$(($(cat /round) * 1000 + part)) 'BEGIN { for (n = 0; n < 5000; n++) printf "%9d %9d %979s\n", part, n, "text" > (int(n / 20) ".txt") }'; \
    done
EXPOSE 8080
CMD ["/busybox", "httpd", "-f", "-p", "8080", "-h", "/www"]
