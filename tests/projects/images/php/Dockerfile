# php:8.4-apache
FROM debian:bookworm-slim
RUN apt-get update && apt-get install -y --no-install-recommends apache2 libapache2-mod-php php-mysql && rm -rf /var/lib/apt/lists/* \
    && sed -i 's/^export \(APACHE_[A-Z_]*\)=\(.*\)/: "${\1:=\2}"; export \1/' /etc/apache2/envvars \
    && rm /var/www/html/index.html && chown -R www-data:www-data /var/www /var/log/apache2 && chmod 1777 /var/run/apache2 /var/lock \
    && ln -sf /dev/stderr /var/log/apache2/error.log && ln -sf /dev/stdout /var/log/apache2/access.log \
    && printf '<Directory /var/www/>\nOptions -Indexes\nAllowOverride All\n</Directory>\n' > /etc/apache2/conf-enabled/docker-php.conf \
    && mkdir -p /usr/local/etc/php && touch /usr/local/etc/php/php.ini-production
COPY apache2-foreground docker-php-ext-install /usr/local/bin/
ENV PHP_INI_DIR=/usr/local/etc/php
WORKDIR /var/www/html
STOPSIGNAL SIGWINCH
EXPOSE 80
CMD ["apache2-foreground"]
