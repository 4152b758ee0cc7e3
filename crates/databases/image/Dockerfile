# Never change the defaults of BASE and MAJOR: databases from before Temps 0.17 are built with them.
ARG BASE=debian:13-slim
FROM $BASE
ARG MAJOR=17
# The packages of extensions.
ARG PACKAGES
# Differs in each build, so that an update gets the newest packages.
ARG BUILD
RUN export DEBIAN_FRONTEND=noninteractive \
    && apt-get update -q \
    && apt-get upgrade -q -y \
    && apt-get install -q -y --no-install-recommends \
        postgresql-$MAJOR patroni python3-consul python3-psycopg2 pgbackrest pgbouncer openssl \
        ca-certificates locales tzdata-legacy $PACKAGES \
    && localedef --inputfile=en_US --charmap=UTF-8 en_US.UTF-8 \
    && rm -rf /var/lib/apt/lists/* /var/lib/postgresql/$MAJOR /etc/pgbackrest.conf
# Volumes outlive the image, so the user's number must not depend on the order in which packages were installed.
RUN useradd --uid 5432 --user-group --home-dir /run/database database \
    && install -d -o database -g database -m 700 /data /run/database /etc/pgbackrest
COPY bin /usr/local/bin
COPY temps_database /usr/lib/python3/dist-packages/temps_database
ENV PATH=/usr/lib/postgresql/$MAJOR/bin:/usr/local/bin:/usr/sbin:/usr/bin LANG=C.UTF-8 PGHOST=/run/database PGUSER=postgres
USER database
WORKDIR /run/database
